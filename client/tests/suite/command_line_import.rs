//! Tests of `quorate export` and `import`: keys as lines, in all forms in which people save them.

use std::io::{Read, Seek, Write};
use std::process::{Child, Command};
use std::time::Instant;

use crate::commands::{WAIT_MAX, end, end_by_itself, ended, quorate, quorate_fed, start, stdout};
use crate::fake::{Fake, Peer, always, store, written};
use crate::programs::wait_for;
use quorate_protocol::parse_prefix;
use quorate_protocol::request::Operation;
use quorate_protocol::response::{Outcome, Refusal};
use rustix::process::{Pid, Signal, kill_process};

#[test]
fn an_import_of_many_lines_writes_each_and_the_later_of_two_with_one_key() {
    const LINES: usize = 20_000;
    const KEYS: usize = 7_000;
    let server = store();
    let mut lines = String::new();
    for line in 0..LINES {
        lines += &format!("key{:05}\t{line}\n", line % KEYS);
    }
    let imported = stdout(quorate_fed(&server, &["import"], lines).success());
    assert_eq!(imported, format!("{LINES} lines written, 0 skipped\n"));
    let export = stdout(quorate(&server, &["export"]).success());
    let expected: String = (0..KEYS)
        .map(|key| format!("key{key:05}\t{}\n", (0..LINES).rfind(|line| line % KEYS == key).unwrap()))
        .collect();
    assert!(export == expected, "the last of each key is there, and nothing else");
}

#[test]
fn an_import_of_plain_keys_keeps_the_format_that_old_releases_read() {
    let cluster = crate::shards::builder(1).start().unwrap();
    let identity = || std::fs::read(cluster.directory().join("node-1/identity")).unwrap();
    let (server, before) = (crate::programs::servers(&cluster), identity());
    quorate_fed(&server, &["import"], "a\t1\nb\t2\n").success();
    quorate(&server, &["get", "b"]).success();
    assert_eq!(identity(), before);
}

#[test]
fn a_line_that_comes_alone_is_written_at_once() {
    let server = store();
    let mut import = start(&server, &["import"]);
    import.stdin.as_mut().unwrap().write_all(b"a\t1\n").unwrap();
    wait_for("the key", || quorate(&server, &["get", "a"]).try_success().ok());
    assert_eq!(end(import).1, "1 line written, 0 skipped\n");
}

#[test]
fn an_import_that_is_refused_says_which_lines_are_written() {
    let server = Fake::start();
    let mut import = start(&server.address, &["import", "--format", "json"]);
    let feed = |import: &mut Child, key: &str| {
        let line = format!("{{\"key\":\"{key}\",\"value_hex\":\"ff\"}}\n");
        import.stdin.as_mut().unwrap().write_all(line.as_bytes()).unwrap();
    };
    feed(&mut import, "a");
    let mut peer = server.peer();
    peer.open_session(1);
    let (id, session) = peer.write();
    assert_eq!(session.unwrap().sequence, 1, "it is written in a session");
    peer.answer(id, written(2));
    feed(&mut import, "b");
    for _ in 0..4 {
        let (id, _) = peer.write();
        peer.answer(id, Outcome::Refused(Refusal::NoQuorum { have: 1, need: 2 }));
    }
    feed(&mut import, "c");
    drop(import.stdin.take());
    // The import may have sent the third line before it saw the refusal. After that it closes its session.
    while let Some(body) = peer.frame() {
        peer.answer(parse_prefix(&body).unwrap(), written(3));
    }
    let (code, stdout, stderr) = end(import);
    assert_eq!(code, Some(4), "{stderr}");
    assert!(
        stdout.contains("\"skipped\":0") && stderr.contains("the lines before line 2 are written"),
        "{stderr}"
    );
}

/// Starts an import with one line that the server has received but not answered. Returns the id of this
/// write, too.
fn start_import(server: &Fake) -> (Child, Peer, u64) {
    let mut import = start(&server.address, &["import"]);
    import.stdin.as_mut().unwrap().write_all(b"a\t1\n").unwrap();
    let mut peer = server.peer();
    peer.open_session(1);
    let (id, _) = peer.write();
    (import, peer, id)
}

#[test]
fn a_batch_whose_connection_is_lost_is_sent_again_with_its_number() {
    let server = Fake::start();
    let (mut import, peer, _) = start_import(&server);
    drop(import.stdin.take());
    peer.close();
    let mut peer = server.peer();
    let (id, sequence) = peer.request(|operation| match operation {
        Operation::Write { options, .. } => options.session.unwrap().sequence,
        other => panic!("{other:?}"),
    });
    assert_eq!(sequence, 1);
    peer.answer(id, written(2));
    peer.answer_next(written(3));
    assert_eq!(end(import).1, "1 line written, 0 skipped\n");
}

#[test]
fn an_import_that_is_told_to_stop_says_what_is_written_and_where_to_go_on() {
    crate::nohup::undo_for_children();
    let signals = [Signal::INT, Signal::TERM, Signal::HUP];
    for signal in signals {
        let server = Fake::start();
        let (mut import, mut peer, id) = start_import(&server);
        kill_process(Pid::from_child(&import), signal).unwrap();
        peer.answer(id, written(2));
        let (id, ends_session) =
            peer.request(|operation| matches!(operation, Operation::CloseSession { session: 1 }));
        assert!(ends_session);
        peer.answer(id, written(3));
        let (code, stdout, stderr) = end_by_itself(&mut import);
        assert_eq!((code, stdout.as_str()), (Some(130), "1 line written, 0 skipped\n"), "{stderr}");
        let said =
            "quorate: stopped by a signal; the lines before line 2 are written: continue with line 2\n";
        assert_eq!(stderr, said);
    }
}

#[test]
fn an_import_that_is_told_to_stop_twice_does_not_wait_for_what_is_in_flight() {
    let server = Fake::start();
    let (mut import, _peer, _unanswered) = start_import(&server);
    let began = Instant::now();
    // Two signals at the same time may count as one.
    while import.try_wait().unwrap().is_none() {
        kill_process(Pid::from_child(&import), Signal::INT).unwrap();
        assert!(began.elapsed() < WAIT_MAX, "it does not end");
        std::thread::yield_now();
    }
    let (code, stdout, stderr) = end_by_itself(&mut import);
    assert_eq!((code, stdout.as_str()), (Some(130), "0 lines written, 0 skipped\n"), "{stderr}");
    assert!(stderr.contains("some lines may already be written: continue with line 1"), "{stderr}");
}

#[test]
fn an_import_whose_lines_are_refused_says_so_although_no_other_line_comes() {
    let server = Fake::start();
    let (mut import, mut peer, id) = start_import(&server);
    peer.answer(id, Outcome::Refused(Refusal::NoQuorum { have: 1, need: 2 }));
    (0..3).for_each(|_| peer.answer_next(Outcome::Refused(Refusal::NoQuorum { have: 1, need: 2 })));
    peer.answer_next(written(3));
    let (code, stdout, stderr) = end_by_itself(&mut import);
    assert_eq!((code, stdout.as_str()), (Some(4), "0 lines written, 0 skipped\n"), "{stderr}");
    assert!(stderr.contains("some lines may already be written: continue with line 1"), "{stderr}");
}

/// Returns the same lines in the forms in which editors and spreadsheets save them.
fn saved(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let marked = format!("\u{feff}{text}");
    vec![
        ("with a mark", marked.clone().into()),
        ("as UTF-16", marked.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("with line ends of Windows", text.replace('\n', "\r\n").into()),
        ("with line ends of old Macs", text.replace('\n', "\r").into()),
        ("with blank lines", text.replace('\n', "\n\n").into()),
    ]
}

#[test]
fn lines_are_the_same_however_they_were_saved() {
    let json = "{\"key\":\"a\",\"value\":\"Zürich\"}\n{\"key\":\"b\",\"value\":\"2\"}\n";
    for (format, text) in [("text", "a\tZürich\nb\t2\n"), ("json", json)] {
        for (how, file) in saved(text) {
            let server = store();
            let imported = quorate_fed(&server, &["import", "--format", format], file).get_output().clone();
            assert!(imported.status.success(), "{how}: {}", String::from_utf8_lossy(&imported.stderr));
            quorate(&server, &["export", "--format", format]).success().stdout(text.to_owned());
        }
    }
}

#[test]
fn text_in_an_encoding_that_is_not_read_writes_nothing() {
    let server = store();
    let json = "{\"key\":\"a\",\"value\":\"Zürich\"}\r\n{\"key\":\"b\",\"value\":\"2\"}\r\n";
    for (format, text) in [("text", "a\tZürich\r\nb\t2\r\n"), ("json", json)] {
        let files: [Vec<u8>; 3] = [
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            format!("\u{feff}{text}").chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
        ];
        for file in files {
            let (code, _, said) = import_file(&server, &["import", "--format", format], &file);
            assert!(code == Some(2) && said.contains("UTF-16 without a byte-order mark"), "{said}");
            import_file(&server, &["import", "--format", format, "--skip-bad"], &file);
        }
    }
    quorate(&server, &["export"]).success().stdout("");
}

/// Imports a file. Returns the exit code, standard output and standard error.
fn import_file(server: &str, arguments: &[&str], content: &[u8]) -> (Option<i32>, String, String) {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(content).unwrap();
    file.rewind().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    ended(
        command.args(["--servers", server, "--timeout", "10s"]).args(arguments).stdin(file).output().unwrap(),
    )
}

#[test]
fn a_pipe_that_ends_within_a_line_fails_and_the_cut_value_is_not_written() {
    let json = "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"123\"}";
    for (format, cut) in [("text", "a\t1\nb\t123"), ("text", "a\t1\n "), ("json", json)] {
        for more in [&[][..], &["--skip-bad"]] {
            let server = store();
            let import = quorate_fed(&server, &[&["import", "--format", format], more].concat(), cut);
            let (code, _, said) = ended(import.get_output().clone());
            assert!(code == Some(2) && said.contains("line 2: it has no line end"), "{said}");
            quorate(&server, &["export"]).success().stdout("a\t1\n");
        }
    }
}

#[test]
fn a_typed_file_needs_no_last_line_end() {
    for typed in ["a\t1\nb\t2", "a\t1\r\nb\t2\r\n  "] {
        let imported = import_file(&store(), &["import"], typed.as_bytes());
        assert_eq!(imported, (Some(0), "2 lines written, 0 skipped\n".into(), String::new()));
    }
}

#[test]
fn the_output_of_an_export_that_has_failed_fails_its_import() {
    let (server, _calls) = always(Refusal::BadRequest("no".into()));
    for format in ["text", "json"] {
        let export = stdout(quorate(&server, &["export", "--format", format]).code(1));
        let (code, _, said) =
            import_file(&store(), &["import", "--skip-bad", "--format", format], export.as_bytes());
        assert!(code == Some(2) && said.contains("the export has failed"), "{said}");
    }
}

#[test]
fn the_file_of_an_export_that_had_no_room_fails_its_import() {
    let server = store();
    let lines: String = (0..200).map(|key| format!("{key:03}\t{key:0300}\n")).collect();
    quorate_fed(&server, &["import"], lines).success();
    for blocks in [1, 20] {
        let file = tempfile::NamedTempFile::new().unwrap();
        let script = format!("trap '' XFSZ; ulimit -f {blocks}; exec \"$0\" --servers {server} export");
        let mut export = Command::new("sh");
        export.args(["-c", &script, env!("CARGO_BIN_EXE_quorate")]).stdout(file.reopen().unwrap());
        assert_eq!(export.output().unwrap().status.code(), Some(1));
        let (code, _, said) = import_file(&store(), &["import", "--skip-bad"], &std::fs::read(file).unwrap());
        assert_eq!(code, Some(2), "{said}");
    }
}

#[test]
fn the_output_of_an_export_that_was_killed_fails_its_import_even_from_a_file() {
    let server = store();
    // These lines fit into no pipe, so the export cannot end before it is killed.
    let lines: String = (0..5000).map(|key| format!("{key:063}\t{key:063}\n")).collect();
    quorate_fed(&server, &["import"], lines).success();
    for format in ["text", "json"] {
        let mut export = start(&server, &["export", "--format", format]);
        let mut output = export.stdout.take().unwrap();
        let mut printed = vec![0];
        output.read_exact(&mut printed).unwrap();
        export.kill().unwrap();
        export.wait().unwrap();
        output.read_to_end(&mut printed).unwrap();
        let (code, _, said) = import_file(&store(), &["import", "--skip-bad", "--format", format], &printed);
        assert!(code == Some(2) && said.contains("may be cut"), "{said}");
    }
}
