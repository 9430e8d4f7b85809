#!/usr/bin/env bash
# Publishes the local images quorate:amd64 and quorate:arm64 as one image, and the Helm chart with that image as its default.
#   node/deploy/publish.sh REPOSITORY   pushes REPOSITORY:VERSION and oci://REPOSITORY/charts/quorate
# It needs Docker with buildx, and Helm. Log both in to the registry first.
set -euo pipefail
cd "$(dirname "$0")/../.."

fail() {
  echo "node/deploy/publish.sh: $1" >&2
  exit 2
}

# The name must begin with a host. Otherwise Docker would push to Docker Hub.
[[ $* =~ ^[a-z0-9-]+[.:][a-z0-9.:-]+(/[a-z0-9._-]+)+$ ]] ||
  fail "pass one repository in lower case and without a tag, such as registry.example.com/quorate"
repository=$1 architectures=(amd64 arm64)
for tool in docker helm; do command -v $tool >/dev/null || fail "$tool is not installed"; done
for arch in "${architectures[@]}"; do
  [ "$(docker image inspect --format '{{.Architecture}}' "quorate:$arch")" = "$arch" ] ||
    fail "quorate:$arch must be a local image for $arch; see ci/README.md"
done

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
cp --recursive --dereference node/deploy/helm "$tmp/quorate"
sed --in-place "s|^  repository: quorate$|  repository: $repository|" "$tmp/quorate/values.yaml"
helm package --destination "$tmp" "$tmp/quorate"
version=$(sed -n 's/^version: //p' "$tmp/quorate/Chart.yaml")
chart=$tmp/quorate-$version.tgz image=$repository:$version
used=$(helm template "$chart" | sed -n 's/^[ -]*image: //p' | sort --unique)
[ "$used" = "\"$image\"" ] || fail "the chart must use only the image $image, but it uses $used"

for arch in "${architectures[@]}"; do
  docker tag "quorate:$arch" "$image-$arch"
  docker push "$image-$arch"
done
docker buildx imagetools create --tag "$image" "${architectures[@]/#/$image-}"
# Push the chart last, so that it never refers to a missing image.
helm push "$chart" "oci://$repository/charts"
