//! Backups as tar files, restores in place, and exports from backups, as a shell runs them.

use std::path::Path;

use crate::support::{PROGRAM, Server, client, command, wait_for};
use quorate_client::{Client, ValueKind};
use tempfile::TempDir;

/// Runs a line in which `tool` is the program. Expects this exit code, and returns output and errors.
#[track_caller]
pub(crate) fn shell(directory: &Path, code: i32, line: &str) -> String {
    let line = format!("exec 2>&1; tool() {{ timeout 60 \"$0\" \"$@\"; }}; {line}");
    let done = command("bash").args(["-c", &line, PROGRAM]).current_dir(directory).output().unwrap();
    let said = String::from_utf8_lossy(&done.stdout).into_owned();
    assert_eq!(done.status.code(), Some(code), "{line}\n{said}");
    said
}

pub(crate) fn start(directory: &Path, data: &str) -> (Server, Client) {
    let mut command = command(PROGRAM);
    command
        .args(["--data", data, "--listen=127.0.0.1:0", "--segment-mib=1", "--checkpoint-mib=1"])
        .current_dir(directory);
    let mut server = Server::start(command, &directory.join("node.log"));
    let client = client(server.announced_address());
    (server, client)
}

/// A running node whose `key` is `saved` in `backup.tar`, and `later` now.
fn backed_up() -> (TempDir, Server) {
    let directory = tempfile::tempdir().unwrap();
    let (server, client) = start(directory.path(), "data");
    smol::block_on(client.set("key", "saved")).unwrap();
    shell(directory.path(), 0, "echo 'data = \"data\"' >node.toml; tool backup node.toml - >backup.tar");
    smol::block_on(client.set("key", "later")).unwrap();
    (directory, server)
}

fn served(directory: &Path, data: &str) -> Vec<u8> {
    let (_server, client) = start(directory, data);
    smol::block_on(client.get("key")).unwrap().value.unwrap().value
}

#[test]
fn a_tar_file_is_the_same_backup_as_a_file_through_a_pipe_unpacked_and_packed_again() {
    let (directory, _server) = backed_up();
    let path = directory.path();
    shell(path, 0, "mkdir backup && tar -C backup -xf backup.tar");
    for form in ["cat backup.tar", "tar -c backup", "tar -C backup -c .", "tool backup backup -"] {
        assert!(shell(path, 0, &format!("{form} | tool check -")).contains("nothing is wrong"));
        assert!(shell(path, 0, &format!("{form} >file; tool export file")).contains("key\tsaved\n"));
    }
    shell(path, 0, "tool restore backup --data a && cat backup.tar | tool restore - --data b");
    // The header and the footer of a checkpoint have its index, which each restore chooses.
    shell(path, 0, "blocks() { tail -c +49 $1/checkpoint/* | head -c -76; }; cmp <(blocks a) <(blocks b)");
    assert!(shell(path, 1, "tool backup data - >/dev/full").contains("incomplete"));
}

#[test]
fn a_tar_file_that_is_cut_anywhere_is_refused_and_leaves_the_data_as_it_was() {
    let (directory, server) = backed_up();
    drop(server);
    let path = directory.path();
    let length = path.join("backup.tar").metadata().unwrap().len();
    for bytes in (0..length).step_by(512).chain([700, length - 1]) {
        let line = format!("head -c {bytes} backup.tar | tool restore - --config node.toml --in-place");
        assert!(shell(path, if bytes == 0 { 2 } else { 1 }, &line).contains("cut"));
    }
    assert_eq!(served(path, "data"), b"later");
}

#[test]
fn a_restore_in_place_needs_its_flag_and_a_stopped_node_and_keeps_the_old_data() {
    let (directory, server) = backed_up();
    let path = directory.path();
    assert!(shell(path, 3, "tool restore backup.tar --data data --in-place").contains("in use"));
    drop(server);
    assert!(shell(path, 2, "tool restore backup.tar --data data").contains("--in-place"));
    assert!(shell(path, 3, "tool restore backup.tar --data . --in-place").contains("not a Quorate data"));
    for old in ["data/old-1", "data/old-2"] {
        assert!(shell(path, 0, "tool restore backup.tar --data data --in-place").contains(old));
    }
    assert_eq!([served(path, "data"), served(path, "data/old-1")], [b"saved", b"later"]);
}

#[test]
fn a_pipe_that_is_no_tar_file_is_refused_after_its_first_block() {
    let directory = tempfile::tempdir().unwrap();
    let said = shell(directory.path(), 0, "head -c 1000512 /dev/zero | { tool check -; wc -c; }");
    assert!(said.contains("nor a tar file") && said.ends_with("\n1000000\n"), "{said}");
}

#[test]
fn a_dry_run_fails_for_other_members_beside_a_running_node_and_a_restore_only_warns() {
    let (directory, server) = backed_up();
    let path = directory.path();
    let restore = "cat backup.tar | tool restore - --config node.toml --in-place";
    let others = "--id 1 --quorum 2 --replica 1=127.0.0.1:1 --replica 2=127.0.0.1:2";
    let warning = "the quorum is 2 in the settings, but 1 in the backup";
    assert!(shell(path, 0, &format!("{restore} --dry-run")).contains("the same members and quorum"));
    assert!(shell(path, 1, &format!("{restore} --dry-run {others}")).contains(warning));
    drop(server);
    assert_eq!(served(path, "data"), b"later");
    assert!(shell(path, 0, &format!("{restore} {others}")).contains(warning));
    assert!(
        !shell(path, 0, &format!("{restore} && tool restore backup.tar --data trial")).contains("warning")
    );
    assert_eq!(served(path, "data"), b"saved");
    assert!(shell(path, 1, &format!("{restore} --dry-run")).contains("this state was restored here before"));
}

#[test]
fn a_dry_run_fails_for_settings_with_which_the_node_would_not_start() {
    let (directory, _server) = backed_up();
    let path = directory.path();
    let dry_run = "tool restore backup.tar --config node.toml --in-place --dry-run";
    let others = "--id 1 --quorum 1 --replica 1=127.0.0.1:1 --replica 2=127.0.0.1:2";
    for (options, words) in [
        ("--id 2", "--id is 2 in the settings, but 1 in the data directory"),
        ("--cluster other", "but \"quorate\" in the data directory"),
        ("--durability os", "but fsync in the data directory"),
        ("--leader 1", "but not set in the data directory"),
        ("--listen 0.0.0.0:7401", "would be open to other machines"),
        ("--tls missing", "would not start: missing"),
        ("--http 127.0.0.1:7401", "use the same port"),
        ("--listen 192.0.2.254:7401", "use an address of this machine"),
        (&format!("{others} --listen 0.0.0.0:7401"), "--advertise"),
    ] {
        let said = shell(path, 1, &format!("{dry_run} {options}"));
        assert!(said.contains(words), "{said}");
        shell(path, 0, &format!("tool restore backup.tar --data $(mktemp -dp .) {options}"));
    }
    assert!(shell(path, 2, &format!("{dry_run} --data backup.tar")).contains("is a file"));
    assert!(shell(path, 0, &format!("{dry_run} --data mistyped")).contains("nothing would be replaced"));
    // The running node has its port, and Kubernetes leaves --advertise out.
    shell(path, 0, &format!("{dry_run} --listen $(grep -om1 '127.0.0.1:[1-9][0-9]*' node.log)"));
    let flags = format!(
        "tool restore backup.tar --data new --dry-run {others} --listen 0.0.0.0:7401 --trust-network"
    );
    assert!(!shell(path, 1, &flags).contains("would not start"));
}

#[test]
fn a_node_and_the_tools_find_the_same_data_for_settings_that_name_none() {
    let directory = tempfile::tempdir().unwrap();
    let (root, unit) = (directory.path(), &directory.path().join("var/lib/quorate/main"));
    shell(root, 0, "mkdir -p etc/quorate var/lib/quorate/main; echo 'id = 1' >etc/quorate/main.toml");
    let settings = root.join("etc/quorate/main.toml");
    let write =
        |(_server, client): (Server, Client), value| smol::block_on(client.set("key", value)).unwrap();
    let assert_all_find = |value: &str| {
        let mut command = command(PROGRAM);
        command.arg("--config").arg(&settings).arg("--listen=127.0.0.1:0").current_dir(unit);
        let mut server = Server::start(command, &root.join("unit.log"));
        let found = smol::block_on(client(server.announced_address()).get("key")).unwrap();
        assert_eq!(found.value.unwrap().value, value.as_bytes());
        assert_eq!(
            server.log().contains("main has the data of a node"),
            value == "inner",
            "{}",
            server.log()
        );
        for place in [root, unit] {
            let said = shell(place, 0, &format!("tool backup {} - | tool export -", settings.display()));
            assert!(said.contains(&format!("key\t{value}\n")), "{said}");
        }
    };
    write(start(root, "var/lib/quorate/main"), "outer");
    assert_all_find("outer");
    // Earlier releases began a second directory inside the first.
    write(start(root, "var/lib/quorate/main/quorate-data"), "inner");
    assert_all_find("inner");
}

#[test]
fn a_dry_run_fails_for_a_backup_that_may_lack_writes_and_a_restore_only_warns() {
    let (directory, server) = backed_up();
    drop(server);
    let path = directory.path();
    shell(path, 0, "touch data/diverged && tool backup data diverged");
    assert!(shell(path, 1, "tool restore diverged --data new --dry-run").contains("accept these warnings"));
    assert!(shell(path, 0, "tool restore diverged --data new").contains("warning"));
}

#[test]
fn no_empty_cluster_starts_on_a_new_disk_whose_restore_has_failed() {
    let (directory, _server) = backed_up();
    let path = directory.path();
    shell(path, 1, "head -c 2000 backup.tar | tool restore - --data new --in-place");
    assert!(shell(path, 4, "tool --data new --listen 127.0.0.1:0").contains("run that command again"));
    shell(path, 0, "tool restore backup.tar --data new --in-place");
    assert_eq!(served(path, "new"), b"saved");
}

#[test]
fn deleted_keys_are_exported_as_they_were_even_after_a_checkpoint() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let (_server, client) = start(path, "data");
    let checkpoint = |count| {
        for _ in 0..3 {
            smol::block_on(client.set("filler", vec![b'x'; 360_000])).unwrap();
        }
        let written =
            || shell(path, 0, "ls data/checkpoint").lines().filter(|name| name.ends_with(".ckpt")).count();
        wait_for("a checkpoint", || (written() == count).then_some(()));
    };
    let expiry = std::time::UNIX_EPOCH + std::time::Duration::from_secs(4_000_000_000);
    smol::block_on(client.set("job/a", "1\t").kind(ValueKind::HASH).expires_at(expiry)).unwrap();
    checkpoint(1);
    smol::block_on(client.set(&b"\xffredis/1/\x01\x44b"[..], "2")).unwrap();
    smol::block_on(client.delete_range(..)).unwrap();
    checkpoint(2);
    shell(path, 0, "tool backup data short && tool backup data - --history >long && tool check long");
    let entry = shell(path, 0, r#"tool dump long | awk '/delete "job/ { printf $1 }'"#);
    assert!(shell(path, 2, &format!("tool export short --before {entry}")).contains("reaches back only to"));
    assert!(shell(path, 2, "tool export long --before 999").contains("ends at entry"));
    let marked = shell(path, 2, "tool export long --before 999 2>/dev/null");
    assert_eq!(
        marked.trim_end(),
        quorate_command_line::export::FAILED,
        "an import must not take it for empty"
    );
    let export = |which| shell(path, 0, &format!("tool export long --before {entry} {which} 2>/dev/null"));
    assert_eq!(export("job/"), "job/a\t1\\t\texpires_at_ms=4000000000000\tkind=1\n");
    for which in ["--database 1", "--slots 3300", r"--escaped '\xff'"] {
        assert_eq!(export(which), "\\xffredis/1/\\x01Db\t2\n");
    }
    assert_eq!(export("--database 0").lines().count(), 2);
    assert!(shell(path, 0, "tool export long job/").contains("0 keys"));
}

#[test]
fn the_default_of_the_image_gives_way_to_a_settings_file_unless_it_has_data() {
    let (directory, _server) = backed_up();
    let restore = |variable, options| {
        let line = format!(
            "echo 'data = \"own\"' >own.toml; {variable} tool restore backup.tar --in-place {options}"
        );
        shell(directory.path(), 0, &line)
    };
    assert!(restore("QUORATE_DEFAULT_DATA=image", "--config own.toml").starts_with("restored own"));
    assert!(restore("QUORATE_DEFAULT_DATA=image", "").starts_with("restored image"));
    for variable in ["QUORATE_DEFAULT_DATA=image", "QUORATE_DATA=image"] {
        let said = restore(variable, "--config own.toml");
        assert!(said.contains("has no effect") && said.contains("restored image"), "{said}");
    }
}

#[test]
fn a_schedule_under_a_supervisor_fails_while_a_backup_is_overdue() {
    let (directory, _server) = backed_up();
    let path = directory.path();
    shell(path, 1, "mkdir empty; tool backup empty all --every 1d --once");
    shell(path, 1, "NOTIFY_SOCKET=absent tool backup empty all --every 1d");
    let made = [(); 2]
        .map(|()| shell(path, 0, "tool backup node.toml all --every 1d --once").contains("is complete"));
    assert_eq!(made, [true, false]);
    assert!(shell(path, 0, "tool backup all - | tool export -").contains("key\tlater\n"));

    let (_server, client) = start(path, "empty");
    smol::block_on(client.get("key")).unwrap();
    shell(path, 0, "tool backup empty all --every 1d --once");
    assert!(shell(path, 2, "tool backup all - >newest").contains("has begun empty"));
}

#[test]
fn a_node_and_every_tool_leave_the_files_of_other_programs_alone() {
    let (directory, server) = backed_up();
    drop(server);
    let path = directory.path();
    shell(path, 0, "mkdir copy && tar -C copy -xf backup.tar");
    shell(path, 0, "for file in $(find data copy -mindepth 1); do echo mac >${file%/*}/._${file##*/}; done");
    shell(path, 0, "touch {data,copy}/log/{quorate.log,notes.tmp} data/backup && mkdir copy/log/older");
    shell(path, 0, "ln -s quorate.log copy/log/link && tar -cf copy.tar copy");
    assert_eq!(served(path, "data"), b"later");
    for form in ["data", "copy", "copy.tar"] {
        let said = shell(path, 0, &format!("tool dump {form} && tool check {form}"));
        for name in ["log/quorate.log", "log/notes.tmp", "log/._00000000000000000001.log", "._log"] {
            assert!(said.contains(&format!("note: {name}: not one of Quorate's files")), "{said}");
        }
    }
    for form in ["data", "copy"] {
        assert!(!shell(path, 0, &format!("tool backup {form} - | tool check -")).contains("note:"));
    }
    shell(path, 0, "tool restore copy --data a && tool restore copy.tar --data b");
    shell(path, 0, "tool recover data --as-single --confirm quorate");
    assert_eq!([served(path, "b"), served(path, "data-recovered")], [b"saved", b"later"]);
}

/// A file system at `disk` in this directory.
struct SmallDisk<'a>(&'a Path);

impl SmallDisk<'_> {
    fn leave_free(&self, mib: u32) {
        shell(self.0, 0, &format!("mount -o remount,size=$(($(du -sm disk | cut -f1) + {mib}))m disk"));
    }
}

impl Drop for SmallDisk<'_> {
    fn drop(&mut self) {
        _ = command("umount").arg(self.0.join("disk")).status();
    }
}

#[test]
#[ignore = "root: mounts a small disk"]
fn a_tool_in_place_needs_only_the_room_of_the_new_node_and_changes_nothing_without_it() {
    const FILE: &str = "tool restore backup.tar --data disk --in-place";
    const PIPE: &str = "cat backup.tar | tool restore - --data disk --in-place";
    const RECOVER: &str = "tool recover disk --as-single --confirm quorate --in-place";
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let mut node = command(PROGRAM);
    node.args(["--data=data", "--listen=127.0.0.1:0"]).current_dir(path);
    let mut server = Server::start(node, &path.join("node.log"));
    let writer = client(server.announced_address());
    // The data is 8 MiB, for which a node needs 22. The backup is 20 MiB.
    for number in 0..20 {
        smol::block_on(writer.set(format!("key-{}", number % 8), vec![b'x'; 1 << 20])).unwrap();
    }
    drop(server);
    shell(path, 0, "tool backup data - >backup.tar && mkdir disk && mount -t tmpfs tmpfs disk");
    let disk = SmallDisk(path);
    let moving = "move disk/log to another disk";
    for (line, advice) in [(FILE, moving), (PIPE, moving), (RECOVER, "disk, or give --output")] {
        disk.leave_free(200);
        shell(path, 0, "rm -rf disk/* && cp -r data/* disk");
        for mib in [4, 21] {
            disk.leave_free(mib);
            let said = shell(path, 1, line);
            assert!(said.contains("Nothing was changed") && said.contains(advice), "{said}");
            shell(path, 0, "diff -r -x LOCK data disk");
        }
        disk.leave_free(24);
        shell(path, 0, line);
        let (_server, client) = start(path, "disk");
        smol::block_on(client.set("new", "value")).unwrap();
    }
    // The advice also helps on a disk that is too small for writes.
    shell(path, 0, "rm -r disk/{checkpoint,log,old-1}");
    disk.leave_free(12);
    shell(path, 0, FILE);
}

#[test]
fn a_compressed_tar_file_is_named_with_the_command_that_reads_it() {
    let (directory, _server) = backed_up();
    let path = directory.path();
    shell(path, 0, r"gzip <backup.tar >a.gz && printf '\x28\xb5\x2f\xfd' >a.zst");
    for tool in ["tool check", "tool export", "tool restore --data new"] {
        assert!(shell(path, 2, &format!("{tool} a.gz")).contains("gzip: put 'zcat a.gz |'"));
        assert!(shell(path, 2, &format!("cat a.zst | {tool} -")).contains("zstd: put 'zstdcat FILE |'"));
        shell(path, 0, &format!("zcat a.gz | {tool} -"));
    }
}

#[test]
fn a_tar_file_that_only_needs_unpacking_is_not_called_damaged() {
    let (directory, server) = backed_up();
    drop(server);
    let path = directory.path();
    shell(path, 0, "tool backup data copy && cp -r copy sparse && truncate -s 1M sparse/log/*.log");
    for members in ["data", "copy copy/log", "-S sparse", "-S --format=pax sparse"] {
        let said = shell(path, 1, &format!("tar -c {members} | tool check -"));
        assert!(said.contains("unpack it") && !said.contains("damaged"), "{members}: {said}");
    }
    shell(path, 0, "tar -c --format=pax copy | tool check -");
}

#[test]
fn a_damaged_backup_is_not_packed() {
    let (directory, _server) = backed_up();
    let path = directory.path();
    shell(path, 0, "tool backup data copy && sed -i s/saved/wrong/ copy/log/*.log");
    assert!(shell(path, 1, "tool backup copy - >packed").contains("cannot be restored"));
}

#[test]
fn the_other_tools_take_the_paths_that_backup_takes() {
    let (directory, server) = backed_up();
    let path = directory.path();
    shell(path, 0, "tool backup node.toml all --every 1d --once");
    drop(server);
    assert!(shell(path, 0, "tool check node.toml").starts_with("data directory data"));
    assert!(shell(path, 0, "tool restore all --data new").contains("reading the backup all/20"));
}

#[test]
fn a_restore_in_place_names_the_whole_path_if_it_replaces_nothing() {
    let (directory, _server) = backed_up();
    let path = directory.path().canonicalize().unwrap();
    let restore = "mkdir -p other && cd other && tool restore ../backup.tar --config ../node.toml --in-place";
    let nothing = format!("Nothing was replaced, as {}/other/data had", path.display());
    assert!(shell(&path, 0, restore).contains(&nothing));
    assert!(!shell(&path, 0, restore).contains(&nothing));
}

#[test]
fn a_directory_with_only_old_data_takes_a_restore_but_starts_no_empty_node() {
    let (directory, server) = backed_up();
    drop(server);
    let path = directory.path();
    shell(path, 0, "mkdir new && mv data new/old-1");
    assert!(shell(path, 3, "tool --data new --listen 127.0.0.1:0").contains("move its files back"));
    assert!(shell(path, 2, "tool restore backup.tar --data new").contains("--in-place"));
    shell(path, 3, "touch new/photo && tool restore backup.tar --data new --in-place");
    shell(path, 0, "rm new/photo && tool restore backup.tar --data new --in-place");
    assert_eq!([served(path, "new"), served(path, "new/old-1")], [b"saved", b"later"]);
}
