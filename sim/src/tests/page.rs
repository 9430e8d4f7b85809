//! Tests the content and the controls of a run's HTML page in a real browser.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::Scheduler::Queue;
use crate::devices::time::SECOND;
use crate::env::timeline::{TimedEvent, TimelineEvent};
use crate::explain::page::page;
use crate::modes::report::Recording;
use crate::oracles::Violation;
use crate::plan::swarm::Setup;

/// A value that tries to become markup.
const HOSTILE: &str = "put </script><img src=x onerror=\"document.title='taken over'\"><b>bold</b> x";

/// Runs in the page, after the page's own script, and leaves its results in the document.
const PROBE: &str = r##"<script>
const found = [];
const check = (name, holds) => found.push((holds ? "ok " : "WRONG ") + name);
const near = (a, b) => Math.abs(a - b) <= 2;
const colors = () => {
  const pixels = pen.getImageData(0, 0, canvas.width, canvas.height).data, seen = new Set();
  for (let at = 0; at < pixels.length; at += 4) seen.add("#" + (1 << 24 | pixels[at] << 16 | pixels[at + 1] << 8 | pixels[at + 2]).toString(16).slice(1));
  return { has: color => { pen.fillStyle = color; return seen.has(pen.fillStyle); } };
};
const text = () => el("events").textContent;
try {
  check("the title names the seed", el("title").textContent.startsWith("Seed 4:"));
  check("the verdict is shown", el("verdict").textContent.includes("<b>nothing</b> moved") && el("badge").textContent === "Failed");
  check("the verdict names the promise and the faults", /makes progress.*At [\d.]+ m?s: /.test(el("verdict").textContent));
  check("faults have plain labels", data.faults.some(f => f.plain) && data.faults.every(f => !f.text.includes("=")));
  check("hostile values are not executed", document.title === "Quorate simulation" && document.images.length === 0 && !document.querySelector("td b, #verdict b"));
  check("hostile keys are text", list.some(e => e.text.includes("<\/script><img src=x onerror=")));
  check("the page opens at the violation", view.from > 0 && inView(data.violation.t, data.violation.t) && text().includes("<b>nothing</b> moved"));
  el("all").click();
  const all = colors();
  check("leaders are drawn", all.has(ROLES.Leader));
  check("followers are drawn", all.has(ROLES.Follower));
  check("members that are down are drawn", all.has(DOWN));
  check("the violation is drawn", all.has(BAD));
  check("answers are drawn", all.has(GOOD));
  const fills = new Set(), fillRect = pen.fillRect;
  pen.fillRect = (...rectangle) => { fills.add(pen.fillStyle); fillRect.apply(pen, rectangle); };
  draw();
  delete pen.fillRect;
  const explained = [...document.querySelectorAll("#legend i")].map(i => { pen.fillStyle = i.style.background; return pen.fillStyle; });
  // The background needs no legend.
  const boxes = [...fills].filter(color => color !== "#ffffff");
  check("boxes are opaque and in the legend: " + boxes, boxes.every(color => color.startsWith("#") && explained.includes(color)));
  check("faults are drawn", all.has(FAULT));
  check("every member has a lane", canvas.dataset.lanes === String(data.lanes.length));
  check("the whole run is in view", view.from === 0 && view.to === data.end);
  const requests = Number(canvas.dataset.requests);
  check("the totals count the drawn requests", el("totals").textContent.includes(requests.toLocaleString("en") + "requests"));
  check("requests are drawn", requests > 100);
  el("in").click();
  check("zoom in halves", near((view.to - view.from) * 2, data.end));
  check("fewer requests are in view", Number(canvas.dataset.requests) < requests);
  el("out").click();
  check("zoom out doubles", view.from === 0 && near(view.to, data.end));
  el("in").click(); el("in").click();
  const before = view.from;
  el("right").click();
  check("later", view.from > before);
  el("left").click();
  check("earlier", near(view.from, before));
  el("to-violation").click();
  check("to the violation", view.from <= data.violation.t && view.to >= data.violation.t && view.to - view.from <= 2e6 + 2);
  check("the violation is listed", text().includes("<b>nothing</b> moved"));
  el("all").click();
  canvas.dispatchEvent(new WheelEvent("wheel", { deltaY: -1, cancelable: true }));
  check("the wheel zooms", view.to - view.from < data.end);
  el("all").click();
  const mid = data.frames[Math.floor(data.frames.length / 2)].t;
  check("messages need a zoom", canvas.dataset.messages === "0");
  show(mid - 10000, mid + 10000);
  const messages = Number(canvas.dataset.messages);
  check("messages are drawn", messages > 0 && messages <= MESSAGES_MAX);
  el("messages").click();
  check("messages can be hidden", canvas.dataset.messages === "0");
  el("messages").click();
  el("member-0").click();
  check("a member can be hidden", Number(canvas.dataset.lanes) === data.lanes.length - 1 && Number(canvas.dataset.messages) < messages);
  check("its events are hidden too", ![...el("events").rows].some(row => row.cells[1].textContent === "m1"));
  el("member-0").click();
  el("all").click();
  el("filter").value = "K001"; el("filter").dispatchEvent(new Event("input"));
  const rows = [...el("events").rows];
  check("the filter finds a key", rows.length > 0 && rows.every(row => row.textContent.toLowerCase().includes("k001")) && Number(canvas.dataset.requests) < requests);
  rows[0].click();
  check("a click on a row shows its time", near((view.from + view.to) / 2, Math.max(1e6, Number(rows[0].cells[0].textContent) * 1e6)));
  el("filter").value = "no such thing"; el("filter").dispatchEvent(new Event("input"));
  check("the filter may find nothing", el("events").rows.length === 0);
  el("filter").value = ""; el("filter").dispatchEvent(new Event("input"));
  el("all").click();
  const hit = hits.find(h => h.about.includes("Leader"));
  const over = new MouseEvent("pointermove", { bubbles: true });
  Object.defineProperties(over, { offsetX: { value: (hit.a + hit.b) / 2 }, offsetY: { value: hit.y + hit.h - 2 } });
  canvas.dispatchEvent(over);
  check("pointing at something explains it", el("hint").textContent.length > 10);
} catch (error) { found.push("WRONG " + error); }
const results = document.body.appendChild(document.createElement("pre"));
results.id = "results"; results.textContent = found.join("\n");
</script>
</html>"##;

fn browser() -> &'static str {
    let runs = |name: &&str| Command::new(name).arg("--version").output().is_ok_and(|it| it.status.success());
    ["chromium", "chromium-browser", "google-chrome"].into_iter().find(runs).expect("this test needs chromium in PATH")
}

fn open(browser: &str, path: &Path) -> String {
    let arguments =
        ["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--window-size=1400,1000"];
    // If the browser hangs, the test fails instead of hanging, too.
    let output = Command::new("timeout")
        .args(["120", browser])
        .args(arguments)
        .args(["--virtual-time-budget=10000", "--dump-dom"])
        .arg(format!("--user-data-dir={}", path.with_extension("profile").display()))
        .arg(format!("file://{}", path.display()))
        .output()
        .expect("the browser starts");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[ignore = "needs chromium"]
fn a_browser_shows_the_page_and_its_controls_work() {
    let browser = browser();
    let setup = Setup::draw(4, Some(10 * SECOND));
    let mut report =
        Queue.run_recorded(setup.clone(), Recording { timeline: true, frames: true, ..Recording::default() });
    let mut timeline = report.timeline.take().expect("asked for");
    let hostile = TimelineEvent::RequestSent { client: 0, call: u64::MAX, member: 0, text: HOSTILE.into() };
    timeline.events.push(TimedEvent { at: 5 * SECOND, event: hostile });
    report.violation = Some((Violation::new("liveness", "<b>nothing</b> moved"), 9 * SECOND));
    let text = page(Queue, &setup, &report, &timeline);
    let (head, _) = text.rsplit_once("</html>").expect("a whole page");
    let path = std::env::temp_dir().join(format!("quorate-sim-{}.html", std::process::id()));
    fs::write(&path, format!("{head}{PROBE}")).expect("a temporary file");
    let document = open(browser, &path);
    let results = document.split_once("<pre id=\"results\">").and_then(|(_, rest)| rest.split_once("</pre>"));
    let (results, _) = results.unwrap_or_else(|| panic!("the page's script did not end: {document:.2000}"));
    assert!(!results.contains("WRONG"), "{results}");
    assert!(results.lines().filter(|line| line.starts_with("ok ")).count() >= 32, "{results}");
    fs::remove_file(&path).expect("just written");
    let _ = fs::remove_dir_all(path.with_extension("profile"));
}
