//! Tests of the page as text, and in a browser if one is installed.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use super::super::rows::NOT_MEASURED;
use super::super::sample::{large, report, run, run_with_a_pause, whole};
use super::super::{CatchUp, Event, FaultEffect, answer};
use super::*;
use crate::plan::System;

/// Width and height of a phone and of a laptop, in pixels.
const SCREENS: [(u32, u32); 2] = [(390, 844), (1280, 800)];

/// Width and height of what a printed page has room for, in pixels.
const PAPER: (u32, u32) = (700, 1_000);

/// Smallest height of letters in charts on a phone, in pixels.
const LETTERS_MIN: f64 = 10.0;

fn count_of(page: &str, what: &str) -> usize {
    page.matches(what).count()
}

fn figures_of(page: &str) -> usize {
    count_of(page, "<figure ")
}

#[test]
fn the_page_answers_what_a_quorum_costs_and_how_far_followers_lag() {
    let page = render(&whole());
    for phrase in [
        "<h2>Results</h2>",
        "<h2>Charts</h2>",
        "<h2>Glossary</h2>",
        "<th scope=\"row\">2 of 3</th>",
        "<th scope=\"row\">2 of 3, node 3</th>",
        "The floor is the time",
        "Write latency by percentile",
        "Where the lag of each follower comes from",
        "bench-harness --plan plan.json",
        "coordinated omission",
        "on 2 cores (Fast CPU)",
        "0123456789abcdef0123456789abcdef01234567",
    ] {
        assert!(page.contains(phrase), "{phrase}");
    }
}

#[test]
fn the_answer_comes_first_as_a_table_a_sentence_and_a_chart() {
    let mut report = whole();
    report.runs[0].others_share = Some(0.2);
    let page = render(&report);
    let sentence = Escaped(unbroken(&answer::sentence(&report))).to_string();
    let parts = [
        "The machine was busy",
        "<table>",
        sentence.as_str(),
        "Write latency for each n",
        "<h2>Results</h2>",
    ];
    let positions = parts.map(|part| page.find(part).unwrap_or_else(|| panic!("{part}")));
    assert!(positions.is_sorted(), "{positions:?}");
}

#[test]
fn a_phone_has_the_summary_with_a_column_for_each_quorum() {
    let page = render(&whole());
    for phrase in [
        "<th scope=\"col\">2 of 3</th><th scope=\"col\">3 of 3</th></tr>",
        "<th scope=\"row\">disks may be lost</th><td>0</td><td>1</td><td>2</td></tr>",
    ] {
        assert!(page.contains(phrase), "{phrase}");
    }
}

#[test]
fn the_table_says_who_led() {
    let mut report = whole();
    assert!(render(&report).contains("<td>1</td><td>99,512</td>"));
    report.runs[1].effects = vec![leader_killed()];
    assert!(render(&report).contains("<td>1, 3</td><td>99,512</td>"));
}

fn leader_killed() -> FaultEffect {
    FaultEffect {
        t_s: 1.52,
        what: "kill 3".to_owned(),
        hit_leader: true,
        without_writes_s: Some(0.66),
        refused: 12,
        unknown: 64,
        new_leader: Some(1),
        caught_up_s: None,
    }
}

#[test]
fn each_fault_has_its_effects_and_its_quorum() {
    let mut report = whole();
    report.runs[1].events = vec![Event { t_s: 1.52, what: "kill 3".to_owned() }];
    report.runs[1].effects = vec![leader_killed()];
    let page = render(&report);
    for phrase in [
        "<b>A</b> leader (node 3) killed at 1.52 s, n = 2</li>",
        "<th scope=\"row\">leader (node 3) killed at 1.52 s</th><td>1</td><td>660 ms</td><td>12</td><td>64</td><td>node 1</td>",
    ] {
        assert!(page.contains(phrase), "{phrase}");
    }
}

#[test]
fn a_section_is_there_only_if_there_is_something_for_it() {
    let page = render(&whole());
    assert!(!page.contains("<div class=\"warnings\">") && !page.contains("<span>Reads</span>"));
    let mut report = large();
    report.environment.profile = "debug".to_owned();
    let page = render(&report);
    assert!(page.contains("<div class=\"warnings\">") && page.contains("<span>Reads</span>"));
    let nothing = render(&super::super::sample::report());
    assert!(nothing.contains("Nothing was measured.") && !nothing.contains("<figure "));
}

#[test]
fn every_picture_has_a_title_an_explanation_and_no_broken_number() {
    for report in [whole(), large()] {
        let page = render(&report);
        let figures = figures_of(&page);
        assert!(figures >= 8, "{figures}");
        assert_eq!(count_of(&page, "role=\"img\""), figures);
        assert_eq!(count_of(&page, "<figcaption>"), figures);
        assert_eq!(count_of(&page, "<desc id="), figures);
        assert!(!page.contains("NaN") && !page.contains("inf\"") && !page.contains(">inf"));
    }
}

#[test]
fn nothing_is_loaded_from_elsewhere() {
    let page = render(&large());
    for address in ["src=", "href=", "url(http", "url(/", "@import", "<script", "<link"] {
        assert!(!page.contains(address), "{address}");
    }
}

#[test]
fn a_cluster_that_ran_already_is_not_described_by_this_machine() {
    let mut report = whole();
    assert!(render(&report).contains("a sync of the disk (ext4) took 120 µs"));
    let connected = System::Connected(vec!["10.0.0.1:7401".to_owned()]);
    report.plan.cases.iter_mut().for_each(|case| case.system = connected.clone());
    let page = render(&report);
    assert!(page.contains("The nodes may have other machines."));
    assert!(!page.contains("a sync of the disk") && !page.contains("disk at rest"));
}

#[test]
fn what_others_wrote_is_text_wherever_it_stands() {
    let evil = "<script>alert('x\"&')</script>".to_owned();
    let mut report = large();
    report.environment.cpu = evil.clone();
    report.environment.mount_options = evil.clone();
    report.error = Some(evil.clone());
    report.state = super::super::State::Failed;
    for run in &mut report.runs {
        run.events.push(Event { t_s: 7.0, what: evil.clone() });
        run.writes.reasons.insert(evil.clone(), 3);
        run.writes.refused = 3;
    }
    report.runs.last_mut().unwrap().peer.as_mut().unwrap().settings.push(evil);
    let page = render(&report);
    assert!(!page.contains("<script") && page.contains("&lt;script&gt;alert(&#39;x&quot;&amp;&#39;)"));
}

#[test]
fn a_case_in_detail_has_its_nodes_and_its_way_back() {
    let mut report = report();
    report.runs = vec![run(1), run_with_a_pause()];
    report.runs[1].catch_ups.push(CatchUp { node: 2, t_s: 6.0, entries: 1, bytes: 1, drained_s: None });
    let page = render(&report);
    for phrase in [
        "What each node used",
        "1 leads",
        "52 % of a core",
        "Injected fault: node 3 paused at 2.5 s.",
        "caught up within 0.4 s",
        "had not caught up",
        "the leader&#39;s sync 120 µs",
    ] {
        assert!(page.contains(phrase), "{phrase}");
    }
    assert!(render(&large()).contains("appendfsync always"));
}

#[test]
fn a_cluster_on_other_machines_has_no_figures_of_usage() {
    let mut report = whole();
    for run in &mut report.runs {
        (run.machine, run.harness, run.others_share, run.floor) = (None, None, None, None);
        for node in &mut run.nodes {
            (node.usage, node.cpu_us_per_write, node.disk_bytes_per_write) = (None, None, None);
        }
    }
    let page = render(&report);
    assert!(
        !page.contains("of a core") && !page.contains("The floor is the time") && page.contains(NOT_MEASURED)
    );
}

/// The page in a frame of this width and height. A script writes the results of its checks into the title.
fn framed(page: &str, (width, height): (u32, u32)) -> String {
    format!(
        "<!doctype html><title></title>
<iframe width=\"{width}\" height=\"{height}\" style=\"border:0\" srcdoc=\"{}\"></iframe>
<script>
addEventListener('load', () => {{
  const page = document.querySelector('iframe').contentDocument;
  const pictures = [...page.querySelectorAll('figure > svg')];
  const letters = pictures.flatMap(svg => [...svg.querySelectorAll('text')].map(text =>
    parseFloat(getComputedStyle(text).fontSize) * svg.getBoundingClientRect().width / svg.viewBox.baseVal.width));
  const outside = pictures.flatMap(svg => [...svg.querySelectorAll('text')].filter(text => {{
    const [inner, outer] = [text.getBoundingClientRect(), svg.getBoundingClientRect()];
    return inner.left < outer.left - 1 || inner.right > outer.right + 1;
  }}));
  document.title = JSON.stringify({{
    width: page.documentElement.scrollWidth,
    screen: page.documentElement.clientWidth,
    answers: page.querySelectorAll('header table tbody tr').length,
    first: page.querySelector('.first > svg').getBoundingClientRect().bottom,
    clipped: [...page.querySelectorAll('header .scroll, .scroll:not(.wide)')]
      .filter(table => table.scrollWidth > table.clientWidth).map(table => table.innerText).join(' '),
    pictures: pictures.length,
    letters: Math.min(...letters),
    outside: outside.map(text => text.textContent).join(' '),
    closed: [...page.querySelectorAll('details:not(.screen) > :not(summary)')]
      .filter(part => !part.checkVisibility()).length,
  }});
}});
</script>",
        Escaped(page)
    )
}

/// Finds a browser that can render a page from the command line. Each browser is tried, as some executables
/// only point to a package that is not installed.
fn browser() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let names = ["chromium", "chromium-browser", "google-chrome"];
    std::env::split_paths(&path)
        .flat_map(|directory| names.map(|name| directory.join(name)))
        .filter(|program| program.is_file())
        .find(|program| dom(program, "<title>shown</title>").is_some_and(|dom| dom.contains("shown")))
}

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

/// What the script of [`framed`] has found out about the page.
fn seen(browser: &PathBuf, page: &str, size: (u32, u32)) -> serde_json::Value {
    let dom = dom(browser, &framed(page, size)).unwrap();
    let title = dom.split("<title>").nth(1).and_then(|rest| rest.split("</title>").next()).unwrap();
    serde_json::from_str(&title.replace("&amp;", "&")).unwrap()
}

#[test]
fn no_colour_of_the_dark_mode_is_printed() {
    let variables = |begin: &str| -> BTreeSet<&'static str> {
        let block = STYLE.split(begin).nth(1).and_then(|rest| rest.split("\n}").next()).unwrap();
        block.split_whitespace().filter(|word| word.starts_with("--") && word.ends_with(':')).collect()
    };
    let (dark, printed) = (variables("@media (prefers-color-scheme: dark)"), variables("@media print"));
    assert!(dark.len() > 10 && dark.is_subset(&printed), "{dark:?} {printed:?}");
}

#[test]
#[expect(clippy::print_stdout, reason = "tests print for people who look at what they did")]
fn on_paper_no_table_is_cut_and_all_details_are_open() {
    let Some(browser) = browser() else {
        println!("skipped: no Chromium is installed that can show a page");
        return;
    };
    for report in [whole(), large()] {
        let page = render(&report);
        assert_ne!(seen(&browser, &page, PAPER)["closed"], 0, "they are closed on a screen");
        let seen = seen(&browser, &page.replace("@media print", "@media all"), PAPER);
        assert_eq!((&seen["width"], &seen["closed"]), (&seen["screen"], &0.into()), "{seen}");
    }
}

#[test]
#[expect(clippy::print_stdout, reason = "tests print for people who look at what they did")]
fn on_a_phone_and_a_laptop_nothing_is_too_wide_or_too_small() {
    let Some(browser) = browser() else {
        println!("skipped: no Chromium is installed that can show a page");
        return;
    };
    for (report, is_small) in [(whole(), true), (large(), false)] {
        let page = render(&report);
        for (width, height) in SCREENS {
            let seen = seen(&browser, &page, (width, height));
            assert_eq!(seen["width"], seen["screen"], "the page is as wide as the screen: {seen}");
            assert_eq!(seen["clipped"], "", "only wide tables below the summary scroll: {seen}");
            assert_eq!(seen["pictures"], figures_of(&page), "{seen}");
            assert!(seen["answers"].as_u64().unwrap() >= 3, "{seen}");
            assert!(seen["letters"].as_f64().unwrap() >= LETTERS_MIN, "{seen}");
            assert_eq!(seen["outside"], "", "letters outside of their picture: {seen}");
            let first = seen["first"].as_f64().unwrap();
            assert!(!is_small || first <= f64::from(height), "the first screen has the first chart: {seen}");
        }
    }
}
