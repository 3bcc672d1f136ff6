//! Tests of the page: as text, and in a browser.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use crate::analysis::rows::rows;
use crate::model::figures::{LAG_P50, LAG_P99, WRITE_P50, WRITE_P99};
use crate::model::report::sample::{large, report, run, run_with_a_pause, whole};
use crate::model::report::{CatchUp, Event, Report, State, Stop, Verified};
use crate::views::html::Escaped;
use crate::views::{article, charts, markdown};

/// Width and height of a phone and of a laptop, in pixels.
const SCREENS: [(u32, u32); 2] = [(390, 844), (1280, 800)];

/// Width and height of what a printed page has room for, in pixels.
const PAPER: (u32, u32) = (700, 1_000);

/// Smallest height of letters in charts on a phone, in pixels.
const LETTERS_MIN: f64 = 10.0;

fn count_of(page: &str, what: &str) -> usize {
    page.matches(what).count()
}

fn reference(name: &str) -> Report {
    Report::load(format!("{}/../results/reference/{name}.json", env!("CARGO_MANIFEST_DIR")).as_ref()).unwrap()
}

fn opening(report: &Report) -> [String; 2] {
    charts::opening(report).into_iter().map(|figure| figure.svg).collect::<Vec<_>>().try_into().unwrap()
}

#[test]
fn only_the_answer_two_charts_and_one_table_are_not_folded() {
    let page = super::page(&whole());
    let (top, _) = page.split_once("<details>").unwrap();
    let (_, top) = top.split_once("<main>").unwrap();
    let parts =
        ["<h1>Use n = 2", "\u{a0}ms", "</h1>", "<h3>Write latency<", "<h3>Replication lag<", "<table>"];
    assert!(parts.map(|part| top.find(part).expect(part)).is_sorted(), "{top}");
    assert_eq!(["<svg", ">n = 3</text>", "<table>"].map(|part| count_of(top, part)), [2, 2, 1]);
}

#[test]
fn without_faults_only_a_long_stop_is_downtime() {
    let mut report = reference("readme");
    for (duration_s, is_downtime) in [(0.016, false), (2.0, true)] {
        report.runs[0].stops = Some(vec![Stop { t_s: 1.0, duration_s, ended: true }]);
        assert_eq!(super::page(&report).contains(">downtime</th>"), is_downtime);
    }
}

#[test]
fn the_caption_names_only_faults_that_happened() {
    let mut report = reference("catch-up");
    assert!(super::caption(&report).contains("follower resumed"));
    report.runs.iter_mut().for_each(|run| run.events.truncate(1));
    let caption = super::caption(&report);
    assert!(caption.contains("follower paused") && !caption.contains("resumed"), "{caption}");
}

#[test]
fn lost_writes_get_the_yellow_box_and_a_busy_machine_does_not() {
    let mut report = whole();
    report.runs[0].others_share = Some(0.4);
    assert!(!super::page(&report).contains("class=\"warnings\""));
    report.runs[0].verified = Some(Verified { lost: 1, ..Verified::default() });
    let page = super::page(&report);
    assert!(page.find("class=\"warnings\"").unwrap() < page.find("<svg").unwrap());
}

#[test]
fn the_curves_of_repeats_pass_through_the_figures_of_the_table() {
    let report = reference("tls");
    for (svg, [median, p99]) in opening(&report).iter().zip([[WRITE_P50, WRITE_P99], [LAG_P50, LAG_P99]]) {
        for row in rows(&report) {
            assert!(
                svg.contains(&format!("median {}, p99 {}", row.shown(&median), row.shown(&p99))),
                "{svg}"
            );
        }
    }
}

#[test]
fn a_fault_is_shaded_and_named_in_both_opening_charts() {
    for (svg, curve) in opening(&reference("overload")).iter().zip([">offered<", ">p99<"]) {
        let parts = ["class=\"fault\"", ">load at 5 times its rate<", curve];
        assert_eq!(parts.map(|part| count_of(svg, part)), [1; 3], "{svg}");
    }
}

#[test]
fn all_topologies_share_one_axis_on_the_page_and_in_the_file() {
    let report = reference("quorums");
    let file = super::headline_chart_svg(&report);
    for svg in opening(&report).iter().chain([&file]) {
        assert_eq!(["class=\"dot s", ">1 ms<"].map(|part| count_of(svg, part)), [12, 1], "{svg}");
    }
    assert_eq!(count_of(&file, "class=\"ring\""), 13, "the legend and each row have one");
    assert!(file.contains("1,000 calls/s") && file.contains("emulated") && !file.contains("adds"), "{file}");
    assert!(file.starts_with("<svg xmlns=") && file.contains("<style>"), "{file}");
}

#[test]
fn every_picture_has_a_title_a_caption_and_no_broken_number() {
    for report in [whole(), large()] {
        let page = super::page(&report);
        let figures = count_of(&page, "role=\"img\"");
        assert!(figures >= 7, "{figures}");
        assert_eq!(count_of(&page, "<figcaption>"), count_of(&page, "<figure>"));
        assert_eq!(count_of(&page, "<desc>"), figures);
        assert!(!page.contains("NaN") && !page.contains("inf\"") && !page.contains(">inf"));
    }
}

#[test]
fn nothing_is_loaded_from_elsewhere() {
    let page = super::page(&large());
    for address in ["src=", "href=", "url(http", "url(/", "@import", "<script", "<link"] {
        assert!(!page.contains(address), "{address}");
    }
}

#[test]
fn what_others_wrote_is_text_wherever_it_stands() {
    let evil = "<script>alert('x\"&')</script>".to_owned();
    let mut report = large();
    report.environment.cpu = evil.clone();
    report.environment.mount_options = evil.clone();
    report.error = Some(evil.clone());
    report.state = State::Failed;
    for run in &mut report.runs {
        run.events.push(Event { t_s: 7.0, what: evil.clone() });
        run.writes.reasons.insert(evil.clone(), 3);
        run.writes.refused = 3;
    }
    report.runs.last_mut().unwrap().peer.as_mut().unwrap().settings.push(evil);
    let page = super::page(&report);
    assert!(!page.contains("<script") && page.contains("&lt;script&gt;alert(&#39;x&quot;&amp;&#39;)"));
    let article = markdown::render(&article(&report));
    assert!(!article.contains("<script>") && article.contains("\\<script\\>"), "{article}");
}

#[test]
fn the_details_of_a_case_show_its_nodes_and_its_catch_up() {
    let mut report = report();
    report.runs = vec![run(1), run_with_a_pause()];
    report.runs[1].catch_ups.push(CatchUp { node: 2, t_s: 6.0, entries: 1, bytes: 1, drained_s: None });
    let page = super::page(&report).replace('\u{a0}', " ");
    for phrase in [
        "What each node used",
        "1 leads",
        "52 % of a core",
        "Injected fault: node 3 paused at 2.5 s.",
        "caught up within 0.4 s",
        "had not caught up",
        "the leader&#39;s sync 120",
    ] {
        assert!(page.contains(phrase), "{phrase}");
    }
    assert!(super::page(&large()).contains("appendfsync always"));
}

#[test]
fn a_cluster_on_other_machines_has_no_figures_of_usage() {
    let mut report = whole();
    for run in &mut report.runs {
        run.machine = None;
        run.harness = None;
        run.others_share = None;
        run.floor = None;
        for node in &mut run.nodes {
            node.usage = None;
            node.cpu_us_per_write = None;
            node.disk_bytes_per_write = None;
        }
    }
    let page = super::page(&report);
    assert!(!page.contains("of a core") && !page.contains("× lower bound"));
}

/// Each page in a frame of its width and height. A script writes the results of its checks into the title.
fn framed(pages: &[(&str, (u32, u32))]) -> String {
    let frame = |(page, (width, height)): &(&str, (u32, u32))| {
        let page = Escaped(page);
        format!(
            "<iframe width=\"{width}\" height=\"{height}\" style=\"border:0\" srcdoc=\"{page}\"></iframe>"
        )
    };
    format!(
        "<!doctype html><title></title>
{}
<script>
function check({{ contentDocument: page }}) {{
  const pictures = [...page.querySelectorAll('svg[role=img]')];
  const letters = pictures.flatMap(svg => [...svg.querySelectorAll('text')].map(text =>
    parseFloat(getComputedStyle(text).fontSize) * svg.getBoundingClientRect().width / svg.viewBox.baseVal.width));
  const outside = pictures.flatMap(svg => [...svg.querySelectorAll('text')].filter(text => {{
    const [inner, outer] = [text.getBoundingClientRect(), svg.getBoundingClientRect()];
    return inner.left < outer.left - 1 || inner.right > outer.right + 1;
  }}));
  return {{
    width: page.documentElement.scrollWidth,
    screen: page.documentElement.clientWidth,
    first: page.querySelector('h1').getBoundingClientRect().bottom,
    clipped: [...page.querySelectorAll('.scroll:not(.wide)')]
      .filter(table => table.scrollWidth > table.clientWidth).map(table => table.innerText).join(' '),
    broken: [...page.querySelectorAll('tbody th')].filter(name => {{
      const text = page.createRange();
      text.selectNodeContents(name);
      return /^n = \\d$/.test(name.textContent) && text.getClientRects().length > 1;
    }}).length,
    pictures: pictures.length,
    letters: Math.min(...letters),
    outside: outside.map(text => text.textContent).join(' '),
    closed: [...page.querySelectorAll('details > :not(summary)')]
      .filter(part => !part.checkVisibility()).length,
  }};
}}
addEventListener('load', () => {{
  document.title = JSON.stringify([...document.querySelectorAll('iframe')].map(check));
}});
</script>",
        pages.iter().map(frame).collect::<String>()
    )
}

/// A browser that can render a page from the command line. Each browser is tried, as some executables only
/// point to a package that is not installed.
static BROWSER: LazyLock<Option<PathBuf>> = LazyLock::new(|| {
    let path = std::env::var_os("PATH")?;
    let names = ["chromium", "chromium-browser", "google-chrome"];
    std::env::split_paths(&path)
        .flat_map(|directory| names.map(|name| directory.join(name)))
        .filter(|program| program.is_file())
        .find(|program| dom(program, "<title>shown</title>").is_some_and(|dom| dom.contains("shown")))
});

/// Returns the HTML of the page after the browser has run its scripts. None if the browser fails.
fn dom(browser: &PathBuf, page: &str) -> Option<String> {
    // A browser from a sandboxed package cannot read the system's temporary directory.
    let program = std::env::current_exe().unwrap();
    let directory = tempfile::tempdir_in(program.parent().unwrap()).unwrap();
    let file = directory.path().join("page.html");
    fs::write(&file, page).unwrap();
    let output = Command::new(browser)
        .args(["--headless", "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run"])
        .args([
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--dump-dom",
        ])
        .arg(format!("--user-data-dir={}", directory.path().join("profile").display()))
        .arg(format!("file://{}", file.display()))
        .output()
        .ok()?;
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

/// What the script of [`framed`] has found out about each page. They share a browser, which is slow to start.
fn seen<const N: usize>(pages: [(&str, (u32, u32)); N]) -> [serde_json::Value; N] {
    let browser = BROWSER.as_ref().expect("this test needs a Chromium that can show a page");
    let dom = dom(browser, &framed(&pages)).unwrap();
    let title = dom.split("<title>").nth(1).and_then(|rest| rest.split("</title>").next()).unwrap();
    serde_json::from_str::<Vec<_>>(&title.replace("&amp;", "&")).unwrap().try_into().unwrap()
}

#[test]
fn no_colour_of_the_dark_mode_is_printed() {
    let variables = |begin: &str| -> BTreeSet<&'static str> {
        const STYLE: &str = concat!(include_str!("../charts/style.css"), include_str!("../page.css"));
        let block = STYLE.split(begin).nth(1).and_then(|rest| rest.split("\n}").next()).unwrap();
        block.split_whitespace().filter(|word| word.starts_with("--") && word.ends_with(':')).collect()
    };
    let (dark, printed) = (variables("@media (prefers-color-scheme: dark)"), variables("@media print"));
    assert!(dark.len() > 10 && dark.is_subset(&printed), "{dark:?} {printed:?}");
}

#[test]
#[ignore = "slow: starts Chromium"]
fn on_paper_no_table_is_cut_and_all_details_are_open() {
    for report in [whole(), large()] {
        let page = super::page(&report);
        let printed = page.replace("@media print", "@media all");
        let [on_screen, seen] = seen([(&page, PAPER), (&printed, PAPER)]);
        assert_ne!(on_screen["closed"], 0, "they are closed on a screen");
        assert_eq!((&seen["width"], &seen["closed"]), (&seen["screen"], &0.into()), "{seen}");
    }
}

#[test]
#[ignore = "slow: starts Chromium"]
fn on_a_phone_and_a_laptop_nothing_is_too_wide_or_too_small() {
    for (report, is_small) in [(reference("quorums"), true), (large(), false)] {
        let page = super::page(&report).replace("<details>", "<details open>");
        let seen = seen(SCREENS.map(|screen| (page.as_str(), screen)));
        for (seen, (_, height)) in seen.iter().zip(SCREENS) {
            assert_eq!(seen["width"], seen["screen"], "the page is as wide as the screen: {seen}");
            assert_eq!(seen["clipped"], "", "only wide tables scroll: {seen}");
            assert_eq!(seen["broken"], 0, "the name of a quorum has one line: {seen}");
            assert_eq!(seen["pictures"], count_of(&page, "role=\"img\""), "{seen}");
            assert!(seen["letters"].as_f64().unwrap() >= LETTERS_MIN, "{seen}");
            assert_eq!(seen["outside"], "", "letters outside of their picture: {seen}");
            let first = seen["first"].as_f64().unwrap();
            assert!(!is_small || first <= f64::from(height), "the first screen has the advice: {seen}");
        }
    }
}
