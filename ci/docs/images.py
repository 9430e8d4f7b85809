#!/usr/bin/env python3
"""Opens every image in the repository or on a page, and checks that the pages show every file in docs/images.

It needs the program pngcheck, from Debian's package of that name.
"""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree

from links import REPOSITORY, pages, prose

# Files with these suffixes are images wherever they are, such as the console's logo.
SUFFIXES = {".avif", ".gif", ".ico", ".jpeg", ".jpg", ".png", ".svg", ".webp"}
# An image without a scheme, in Markdown or in HTML. Its path is relative to its page.
IMAGE = re.compile(r"""(?:!\[[^\]]*\]\(|<img\b[^>]*\bsrc=["'])([^\s:)"']+)[\s)"']""")
SVG_ROOT = "{http://www.w3.org/2000/svg}svg"


def shown_images() -> set[Path]:
    """Returns the images that the pages show."""
    return {(page.parent / name).resolve() for page in pages() for name in IMAGE.findall(prose(page))}


def tracked_images() -> set[Path]:
    """Returns the images that Git tracks, except those that are deleted in the working tree."""
    names = subprocess.check_output(["git", "ls-files", "-z"], cwd=REPOSITORY, text=True).split("\0")
    paths = (REPOSITORY / name for name in names)
    return {path.resolve() for path in paths if path.suffix.lower() in SUFFIXES and path.exists()}


def problems(image: Path) -> Iterator[str]:
    """Yields the reason why a browser could not show `image`, if there is one."""
    if not image.is_file():
        yield "does not exist"
    elif image.suffix == ".png":
        # pngcheck verifies the checksums and decompresses the pixels.
        result = subprocess.run(
            ["pngcheck", "-q", image.name], cwd=image.parent, capture_output=True, text=True, check=False
        )
        if result.returncode != 0:
            yield "is not a valid PNG: " + " ".join((result.stdout + result.stderr).split())
    elif image.suffix == ".svg":
        try:
            if ElementTree.parse(image).getroot().tag != SVG_ROOT:
                yield "has no root element <svg> in the SVG namespace"
        except ElementTree.ParseError as error:
            yield f"is not valid XML: {error}"
    else:
        yield "has a format that this check cannot open: use .png or .svg"


def main() -> int:
    """Prints every problem, and returns the exit code."""
    if not shutil.which("pngcheck"):
        print("this check needs pngcheck, from the package pngcheck")
        return 1
    shown = shown_images()
    stored = {path for path in (REPOSITORY / "docs/images").rglob("*") if path.is_file()}
    images = sorted(shown | stored | tracked_images())
    found = [(image, problem) for image in images for problem in problems(image)]
    found += [(image, "is not shown on any page") for image in sorted(stored - shown)]
    for image, problem in found:
        print(str(image).removeprefix(f"{REPOSITORY}/"), problem)
    print(f"checked {len(images)} images")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
