//! Tests of reports as people read them: as text, and in a browser.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use super::html::Escaped;
use super::terminal::WIDTH;
use super::*;
use crate::model::plan::{Arrivals, PeerKind, Spacing, System};
use crate::model::report::sample::{
    in_slices, large, report, run, run_with_a_backlog, run_with_a_kill, run_with_a_pause, whole,
};
use crate::model::report::{CatchUp, Distribution, Event, Follower, Run, State, Verified};

/// A report as `quorums` makes it.
fn places() -> Report {
    let mut report = report();
    for (place, medians_us) in [
        ("machine", [400.0, 430.0, 430.0]),
        ("zones", [400.0, 1_500.0, 1_560.0]),
        ("regions", [400.0, 10_500.0, 70_500.0]),
        ("slow-disk", [400.0, 430.0, 15_000.0]),
    ] {
        for mut run in in_slices(place, medians_us).runs {
            let mut highest = run.clone();
            (highest.case.load.in_flight, highest.writes.per_second) = (64, 250_000.0);
            run.case.load.arrivals = Arrivals::Open { per_second: 1_000.0, spacing: Spacing::Poisson };
            run.writes.per_second = 1_000.0;
            report.runs.extend([run, highest]);
        }
    }
    let mut killed = run_with_a_kill(2, 0.5);
    killed.case.place = "one machine".to_owned();
    killed.writes.refused = 100_000;
    let mut paused = killed.clone();
    paused.case.faults = vec!["1s pause leader".parse().unwrap()];
    (paused.effects[0].what, paused.effects[0].without_writes_s) = ("pause 1".to_owned(), Some(0.8));
    report.runs.extend([killed, paused]);
    of_runs(report.runs)
}

fn of_runs(runs: Vec<Run>) -> Report {
    let mut report = report();
    report.plan.cases = runs.iter().map(|run| run.case.clone()).collect();
    report.runs = runs.into_iter().enumerate().map(|(case_number, run)| Run { case_number, ..run }).collect();
    report.close(Ok(()));
    report
}

fn printed(report: &Report) -> String {
    terminal::render(&brief(report, false), WIDTH)
}

fn verbose(report: &Report) -> String {
    terminal::render(&brief(report, true), usize::MAX)
}

/// What is printed, with single spaces between all words.
fn words(report: &Report) -> String {
    printed(report).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn a_load_without_writes_waits_for_no_replica() {
    let mut run = run(2);
    run.followers.iter_mut().for_each(|follower| follower.stages = None);
    assert!(verbose(&of_runs(vec![run.clone()])).contains("(silent)"));
    run.case.load.reads = 1.0;
    assert!(!verbose(&of_runs(vec![run])).contains("n = 2 waits for"));
}

#[test]
fn without_its_fastest_follower_a_quorum_costs_what_the_next_one_does() {
    let mut report = in_slices("regions", [400.0, 10_500.0, 70_500.0]);
    report.plan.cases.iter_mut().chain(report.runs.iter_mut().map(|run| &mut run.case)).for_each(|case| {
        case.load.arrivals = Arrivals::Open { per_second: 39_000.0, spacing: Spacing::Poisson };
    });
    report.plan.slo = "p50=60ms".parse().ok();
    let (rows, text) = (answer::rows(&report), verbose(&report));
    let degraded: Vec<_> = rows.iter().map(|row| (row.degraded_p50_us, row.degraded_keeps_goal)).collect();
    assert_eq!(degraded, [(rows[0].p50_us, Some(true)), (rows[2].p50_us, Some(false)), (None, None)]);
    assert!(
        text.contains("Without its fastest follower, it may miss the goal.")
            && text.contains("ms  no writes"),
        "{text}"
    );
}

#[test]
fn a_node_or_a_stage_is_named_only_if_it_clearly_leads() {
    let said = |has_link: bool, change: fn(&mut Follower)| {
        let mut run = run(3);
        run.case.links.extend(has_link.then(|| "3=5ms".parse().unwrap()));
        run.followers[1].lag_us.as_mut().unwrap().p50 += 50.0;
        change(&mut run.followers[1]);
        let row = answer::rows(&of_runs(vec![run])).remove(0);
        (row.waits_for_node, row.waits_for_stage.map(|stage| stage.name()))
    };
    let far = |follower: &mut Follower| {
        let slow = Distribution { count: 100, p50: 1e4, p90: 2e4, ..Distribution::default() };
        (follower.lag_us, follower.stages.as_mut().unwrap().network_us) = (Some(slow.clone()), slow);
    };
    assert_eq!([said(true, far), said(false, far)], [(Some(3), Some("network")), (Some(3), None)]);
    assert_eq!(said(true, |_| ()), (None, Some("disk")));
    assert_eq!(said(true, |its| its.stages.as_mut().unwrap().queue_us.p50 = 900.0), (None, None));
}

#[test]
fn each_percentile_of_a_goal_has_one_column() {
    let mut report = whole();
    report.plan.slo = Some("p50=2ms,p95=5ms,p99=9ms,lag=1s".parse().unwrap());
    let text = markdown::render(&brief(&report, false));
    assert!(text.contains("| write p99 | median lag | write p95 | lag p99 |"), "{text}");
}

#[test]
fn a_goal_decides_which_quorum_to_take() {
    for (goal, sentence, recommended) in [
        ("p50=2ms", "Use n = 2: n = 1, 2 and 3 meet p50=2ms, and n = 2 tolerates failures best.", Some(2)),
        ("p50=1220us", "Use n = 1 only if you can lose writes: no other n meets", Some(1)),
        ("p50=1ms", "No n meets p50=1ms.", None),
    ] {
        let mut report = whole();
        report.plan.slo = goal.parse().ok();
        assert!(headline::sentence(&report).starts_with(sentence), "{}", printed(&report));
        assert_eq!(
            answer::rows(&report).iter().find(|row| row.recommended).map(|row| row.quorum),
            recommended
        );
    }
}

#[test]
fn a_backlog_comes_first_and_rules_out_the_quorums_that_need_its_follower() {
    let report = of_runs([1, 2, 3].map(run_with_a_backlog).into());
    let text = headline::with_trouble(&report);
    assert!(text.starts_with("A backlog grows: node 3 (disk) cannot sustain 39,000 writes/s"), "{text}");
    assert!(text.contains("Use n = 2: n = 1 and 2 sustain this load, and"), "{text}");
    assert!(words(&report).ends_with(&text), "{}", printed(&report));
}

#[test]
fn no_line_is_too_long_for_a_terminal() {
    for report in [places(), large(), whole(), report()] {
        let text = terminal::render(&brief(&report, true), WIDTH);
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
    }
}

#[test]
fn lost_writes_stand_between_the_doubts_and_the_answer() {
    let mut report = whole();
    assert!(words(&report).contains("had every acknowledged write"));
    report.runs[0].verified = Some(Verified { lost: 1, ..Verified::default() });
    (report.runs[1].others_share, report.runs[2].generator.fell_behind) = (Some(0.4), true);
    let text = words(&report);
    assert!(text.contains("Doubts: busy CPUs, calls sent late. ACKNOWLEDGED WRITES WERE LOST"), "{text}");
    assert!(text.contains("(quorum 1). Use n = 2") && !text.contains("had every"), "{text}");
    let text = verbose(&report);
    assert!(
        text.contains("other programs used up to 40 %") && text.contains("late in 1 of 3 runs"),
        "{text}"
    );
}

#[test]
fn failed_calls_and_stops_are_in_the_answer_if_there_were_any() {
    let mut killed = run_with_a_kill(2, 0.66);
    killed.writes.unknown = 4_711;
    let text = words(&of_runs(vec![killed]));
    assert!(text.contains("660 ms") && text.contains("4,711") && !text.contains("refused"), "{text}");
}

#[test]
fn another_build_or_store_is_a_line_of_the_table_and_no_quorum_of_the_answer() {
    for (factor, verdict) in [
        (1.1, "This build is worse in write p50 (+"),
        (0.9, "This build is better in write p50 (-"),
        (1.0, "No difference"),
    ] {
        let report = crate::analysis::builds::tests::report(1, 16, |run| run.writes.latency_us.p50 *= factor);
        assert!(
            headline::sentence(&report).starts_with(verdict) && answer::rows(&report).len() == 1,
            "{}",
            printed(&report)
        );
    }
    let mut runs = vec![run(2); 2];
    runs[0].case.system = System::Peer(PeerKind::Redis);
    let text = printed(&of_runs(runs));
    assert!(text.contains("\nredis ") && text.contains("\nquorate "), "{text}");
}

#[test]
fn the_proxy_is_compared_with_redis_and_not_with_quorate() {
    let mut runs = vec![run(2); 3];
    let systems = [System::Quorate, System::Peer(PeerKind::Redis), System::Peer(PeerKind::Proxy)];
    for ((run, system), per_second) in runs.iter_mut().zip(systems).zip([4_000.0, 2_000.0, 3_000.0]) {
        run.case.system = system;
        run.writes.per_second = per_second;
    }
    let text = headline::sentence(&of_runs(runs));
    assert!(text.starts_with("The Redis proxy's throughput is 1.50 × that of redis."), "{text}");
}

#[test]
fn a_cluster_that_ran_already_is_not_described_by_this_machine() {
    let mut report = whole();
    assert!(page(&report).contains("µs per sync"));
    let connected = System::Connected(vec!["10.0.0.1:7401".to_owned()]);
    report.plan.cases.iter_mut().for_each(|case| case.system = connected.clone());
    assert!(!page(&report).contains("µs per sync") && !page(&report).contains("disk at rest"));
}

#[test]
fn every_line_of_a_markdown_table_has_a_cell_for_each_column() {
    let text = markdown::render(&article(&places()));
    for table in text.split("\n\n").filter(|block| block.starts_with('|')) {
        let cells: BTreeSet<_> = table.lines().map(|line| line.matches('|').count()).collect();
        assert_eq!(cells.len(), 1, "{table}");
    }
    assert!(text.contains("| **three zones "), "{text}");
}

#[test]
fn the_page_opens_with_a_chart_for_each_place_which_is_also_a_file() {
    let (page, file) = (page(&places()), picture(&places()));
    let (before, _) = page.split_once("<table>").unwrap();
    assert_eq!([before, &file].map(|text| count_of(text, "<desc ")), [4, 4]);
    for words in ["1,000 calls/s", "5ms and 35ms each way", ", lag 730 µs"] {
        assert!(file.contains(words), "{words}: {file}");
    }
    assert_eq!(count_of(before, "class=\"frame\""), 8, "each step of n has its interval");
    assert!(file.starts_with("<svg xmlns=") && file.contains("<style>"), "{file}");
}

/// Width and height of a phone and of a laptop, in pixels.
const SCREENS: [(u32, u32); 2] = [(390, 844), (1280, 800)];

/// Width and height of what a printed page has room for, in pixels.
const PAPER: (u32, u32) = (700, 1_000);

/// Smallest height of letters in charts on a phone, in pixels.
const LETTERS_MIN: f64 = 10.0;

fn count_of(page: &str, what: &str) -> usize {
    page.matches(what).count()
}

#[test]
fn every_picture_has_a_title_an_explanation_and_no_broken_number() {
    for report in [whole(), large()] {
        let page = super::page(&report);
        let figures = count_of(&page, "role=\"img\"");
        assert!(figures >= 7, "{figures}");
        assert_eq!(count_of(&page, "<figcaption>"), count_of(&page, "<figure>"));
        assert_eq!(count_of(&page, "<desc id="), figures);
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
fn a_case_in_detail_has_its_nodes_and_its_way_back() {
    let mut report = report();
    report.runs = vec![run(1), run_with_a_pause()];
    report.runs[1].catch_ups.push(CatchUp { node: 2, t_s: 6.0, entries: 1, bytes: 1, drained_s: None });
    let page = super::page(&report);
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
        (run.machine, run.harness, run.others_share, run.floor) = (None, None, None, None);
        for node in &mut run.nodes {
            (node.usage, node.cpu_us_per_write, node.disk_bytes_per_write) = (None, None, None);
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
    first: page.querySelector('.lead').getBoundingClientRect().bottom,
    clipped: [...page.querySelectorAll('.scroll:not(.wide)')]
      .filter(table => table.scrollWidth > table.clientWidth).map(table => table.innerText).join(' '),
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
        const STYLE: &str = concat!(include_str!("charts/style.css"), include_str!("page.css"));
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
    for (report, is_small) in [(places(), true), (large(), false)] {
        let page = super::page(&report);
        let seen = seen(SCREENS.map(|screen| (page.as_str(), screen)));
        for (seen, (_, height)) in seen.iter().zip(SCREENS) {
            assert_eq!(seen["width"], seen["screen"], "the page is as wide as the screen: {seen}");
            assert_eq!(seen["clipped"], "", "only wide tables scroll: {seen}");
            assert_eq!(seen["pictures"], count_of(&page, "role=\"img\""), "{seen}");
            assert!(seen["letters"].as_f64().unwrap() >= LETTERS_MIN, "{seen}");
            assert_eq!(seen["outside"], "", "letters outside of their picture: {seen}");
            let first = seen["first"].as_f64().unwrap();
            assert!(!is_small || first <= f64::from(height), "the first screen has the advice: {seen}");
        }
    }
}
