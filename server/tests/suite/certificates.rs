//! Tests of certificates: whatever is wrong with a file or with the other side, one line says what to change.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Output;
use std::time::{Duration, SystemTime};

use crate::support::{PROGRAM, command};
use quorate_server::tools::certificates::{AUTHORITY_KEY, Authority, Validity};
use quorate_tls::{AUTHORITY, CERTIFICATE, Files, Identity, KEY, OwnFiles, Owner, Session, Tls, TlsError};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn authority(cluster: &str) -> Authority {
    Authority::new(cluster, Validity::days(100)).unwrap()
}

fn issue(authority: &Authority, identity: &Identity) -> Files {
    authority.issue(identity, Validity::days(100)).unwrap()
}

/// Writes files, and replaces those from before.
fn put(directory: &Path, files: &Files) {
    let _ = fs::remove_dir_all(directory);
    fs::create_dir_all(directory).unwrap();
    fs::write(directory.join(AUTHORITY), &files.authority).unwrap();
    if let Some(own) = &files.own {
        fs::write(directory.join(CERTIFICATE), &own.certificate).unwrap();
        fs::write(directory.join(KEY), &own.key).unwrap();
        allow(&directory.join(KEY), 0o600);
    }
}

fn allow(file: &Path, rights: u32) {
    fs::set_permissions(file, Permissions::from_mode(rights)).unwrap();
}

/// What is wrong with the files of node 2.
fn refusal(directory: &Path) -> String {
    Tls::load(directory, Owner::Node(2)).err().map_or_else(String::new, |error| error.to_string())
}

#[test]
fn each_wrong_file_of_a_node_is_named_with_what_to_change() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("node-2");
    let orders = authority("orders");
    let good = issue(&orders, &Identity::Node(2));
    put(&directory, &good);
    assert_eq!(refusal(&directory), "");

    let with = |own: OwnFiles| Files { authority: good.authority.clone(), own: Some(own) };
    let own = good.own.clone().unwrap();
    let marked = |text: &[u8]| [&b"\xEF\xBB\xBF"[..], text].concat();
    let all_marked = OwnFiles { certificate: marked(&own.certificate), key: marked(&own.key) };
    put(&directory, &Files { authority: marked(&good.authority), own: Some(all_marked) });
    assert_eq!(refusal(&directory), "", "a byte-order mark does no harm");

    let with_certificate =
        |certificate: &[u8]| with(OwnFiles { certificate: certificate.into(), ..own.clone() });
    let with_key = |key: &[u8]| with(OwnFiles { key: key.into(), ..own.clone() });
    let of = |authority: &Authority, identity| with(issue(authority, &identity).own.unwrap());
    let valid = |from| orders.issue(&Identity::Node(2), Validity { from, days: 10 }).unwrap();
    let now = SystemTime::now();
    let encrypted = String::from_utf8(own.key.clone()).unwrap().replace("PRIVATE", "ENCRYPTED PRIVATE");
    let der = [0x30, 0x82, 1, 0, 2, 1, 0];
    let cut = own.certificate.len() / 2;
    for (files, file, words) in [
        (valid(now - 20 * DAY), CERTIFICATE, "has expired"),
        (valid(now + DAY), CERTIFICATE, "is not valid yet: check the clock"),
        (of(&authority("orders"), Identity::Node(2)), CERTIFICATE, "is of another CA"),
        (of(&authority("billing"), Identity::Node(2)), CERTIFICATE, "names \"node-2.billing\""),
        (of(&orders, Identity::Node(3)), CERTIFICATE, "of node 3, and this is node 2: correct --id"),
        (of(&orders, Identity::Client("ann".into())), CERTIFICATE, "certificate of the client \"ann\""),
        (with_certificate(b"\n"), CERTIFICATE, "is empty"),
        (with_certificate(&der), CERTIFICATE, "openssl x509 -inform der"),
        (with_certificate(&own.certificate[..cut]), CERTIFICATE, "is damaged or incomplete"),
        (with_certificate(&own.key), CERTIFICATE, "has no certificate"),
        (with_key(&issue(&orders, &Identity::Node(2)).own.unwrap().key), KEY, "does not belong to"),
        (with_key(encrypted.as_bytes()), KEY, "has a passphrase: remove it"),
        (with_key(&der), KEY, "openssl pkey -inform der"),
        (with_key(&own.certificate), KEY, "has no private key"),
        (Files { own: None, ..good.clone() }, CERTIFICATE, "is missing"),
        (Files { authority: b"x".into(), ..good.clone() }, AUTHORITY, "has no certificate"),
    ] {
        put(&directory, &files);
        let said = refusal(&directory);
        let begin = format!("{} ", directory.join(file).display());
        assert!(said.starts_with(&begin) && said.contains(words) && !said.contains('\n'), "{words}: {said}");
    }

    // Whoever runs the tests may be allowed to read every file. But nobody can read a directory as a file.
    put(&directory, &good);
    fs::remove_file(directory.join(KEY)).unwrap();
    fs::create_dir(directory.join(KEY)).unwrap();
    assert!(refusal(&directory).contains("key.pem cannot be read: "), "{}", refusal(&directory));
}

/// What is wrong with these files of `tests/foreign` for node 2. A file may consist of several.
fn foreign_refusal(authority: &str, certificate: &str, key: &str) -> String {
    let joined = |names: &str, ending: &str| -> Vec<u8> {
        let path = |name| format!("{}/tests/foreign/{name}.{ending}", env!("CARGO_MANIFEST_DIR"));
        names.split(' ').flat_map(|name| fs::read(path(name)).unwrap()).collect()
    };
    let own = Some(OwnFiles { certificate: joined(certificate, "pem"), key: joined(key, "key") });
    let directory = tempfile::tempdir().unwrap();
    put(directory.path(), &Files { authority: joined(authority, "pem"), own });
    // This ignores the dates, which depend on the day on which the files were made.
    let loaded = Tls::load_at_start(directory.path(), Owner::Node(2));
    loaded.err().map_or_else(String::new, |error| error.to_string())
}

#[test]
fn the_files_of_another_authority_work_in_any_order_and_under_any_label() {
    for (authority, certificate, key) in [
        ("orders", "node", "node"),
        ("orders", "below-middle middle", "node"),
        ("orders", "middle below-middle", "node"),
        ("orders", "root orders middle below-middle", "node"),
        ("orders", "rsa2048", "rsa2048"),
        ("orders", "rsa2048", "wrong-label"),
        ("p384", "by-p384", "node"),
        ("rsa5120", "by-rsa5120", "node"),
        ("rsa5120", "by-rsa-sha512", "node"),
        ("rsa5120", "by-pss", "node"),
    ] {
        assert_eq!(foreign_refusal(authority, certificate, key), "", "{certificate}, {key}");
    }
}

#[test]
fn a_refused_file_of_another_authority_is_told_its_own_fault_and_no_command_of_quorate() {
    for (authority, certificate, key, words) in [
        ("orders root", "node", "node", "authority.pem has 2 certificates, and number 2 names no cluster"),
        ("root", "node orders", "node", "authority.pem names no cluster: keep only the cluster's own"),
        ("critical", "node", "node", "authority.pem has a critical extension"),
        ("orders", "below-middle", "node", "or append the intermediate certificates"),
        ("orders", "capitals", "node", "get certificates with small letters"),
        ("orders", "middle capitals", "node", "get certificates with small letters"),
        ("orders", "host", "node", "with DNS:node-2.orders, DNS:orders in subjectAltName"),
        ("orders", "cluster-only", "node", "no node and no client, as its subjectAltName needs DNS:node-2."),
        ("orders", "no-names", "node", "its subjectAltName lacks DNS:node-2.orders, DNS:orders"),
        ("orders", "critical", "node", "certificate.pem has a critical extension"),
        ("orders", "server-only", "node", "its extendedKeyUsage"),
        ("orders", "sha512", "node", "is signed with ECDSA and SHA-512"),
        ("orders", "sha1", "node", "is signed with ECDSA and SHA-1"),
        ("p384", "by-p384-sha512", "node", "is signed with ECDSA and SHA-512"),
        ("rsa5120", "by-rsa-sha1", "node", "is signed with RSA and SHA-1"),
        ("rsa5120", "by-pss-long-salt", "node", "is signed with RSA-PSS and an unusual salt length"),
        ("p521", "by-p521", "node", "is of a CA whose key is not ECDSA with P-256 or P-384"),
        ("rsa1024", "by-rsa1024", "node", "an RSA key of fewer than 2,048 bits"),
        ("orders", "node", "no-public", "convert it with 'openssl ec -param_enc named_curve"),
        ("orders", "node", "explicit", "convert it with 'openssl ec -param_enc named_curve"),
        ("orders", "node", "compressed", "convert it with 'openssl ec -param_enc named_curve"),
        ("orders", "explicit", "node", "certificate.pem has its key in compressed form, or with explicit"),
        ("orders", "compressed", "node", "certificate.pem has its key in compressed form, or with explicit"),
        ("orders", "node", "p521", "key.pem has a kind of key that Quorate does not support"),
        ("orders", "node", "rsa1024", "key.pem has an RSA key of 1024 bits, which is too short"),
        ("orders", "node", "rsa2560", "key.pem has an RSA key of 2560 bits"),
        ("orders", "node", "rsa5120", "key.pem has an RSA key of 5120 bits"),
        ("orders", "node", "exponent3", "whose exponent is below 65537"),
    ] {
        let said = foreign_refusal(authority, certificate, key);
        assert!(said.contains(words) && !said.contains("quorate-server"), "{certificate}, {key}: {said}");
    }
}

#[test]
fn files_are_the_same_however_they_were_saved() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("node-2");
    let Files { authority, own } = issue(&authority("orders"), &Identity::Node(2));
    let own = own.unwrap();
    let marked = |text: &[u8]| -> Vec<u8> { [&b"\xEF\xBB\xBF"[..], text].concat() };
    let utf16 = |text: &[u8]| -> Vec<u8> {
        let text = format!("\u{feff}{}", String::from_utf8(text.into()).unwrap());
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    };
    let indented = |text: &[u8]| String::from_utf8_lossy(text).replace('\n', "\r\n\t  ").into_bytes();
    let quoted = |text: &[u8]| [b"  \"", text.trim_ascii(), b"\""].concat();
    type Saved = fn(&[u8]) -> Vec<u8>;
    let editors: [Saved; 4] = [marked, utf16, indented, quoted];
    for saved in editors {
        let own = OwnFiles { certificate: saved(&own.certificate), key: saved(&own.key) };
        put(&directory, &Files { authority: saved(&authority), own: Some(own) });
        assert_eq!(refusal(&directory), "");
    }
}

#[test]
fn no_authority_in_a_file_is_overlooked_unless_it_is_commented_out() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("node-2");
    let [old, new] = [(); 2].map(|()| issue(&authority("orders"), &Identity::Node(2)));
    let with_authorities = |authority: Vec<u8>| {
        put(&directory, &Files { authority, ..new.clone() });
        refusal(&directory)
    };
    for between in ["", " ", "\u{feff}"] {
        assert_eq!(
            with_authorities([old.authority.trim_ascii(), between.as_bytes(), &new.authority].concat()),
            ""
        );
    }
    for before in ["-----BEGIN CERTIFICATE-----\n", "> ", "ca = \"", "' "] {
        let said = with_authorities([&old.authority, before.as_bytes(), &new.authority].concat());
        assert!(said.contains("authority.pem has a certificate that cannot be read"), "{before}: {said}");
    }
    let commented = |old: &[u8]| with_authorities([old, b"# ", &new.authority].concat());
    assert!(commented(&old.authority).contains("is of another CA"));
    assert!(commented(old.authority.trim_ascii()).contains("cannot be read"));
}

#[test]
fn a_client_needs_only_the_authority_and_no_file_of_another_cluster() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("client");
    let mut files = issue(&authority("orders"), &Identity::Client("ann".into()));
    put(&directory, &files);
    Tls::load(&directory, Owner::Client).unwrap();
    files.authority.extend(issue(&authority("billing"), &Identity::Node(1)).authority);
    put(&directory, &files);
    let said = Tls::load(&directory, Owner::Client).unwrap_err().to_string();
    assert!(said.contains("CAs of several clusters, \"orders\" and \"billing\""), "{said}");
    files = Files { own: None, ..issue(&authority("orders"), &Identity::Node(1)) };
    put(&directory, &files);
    Tls::load(&directory, Owner::Client).unwrap();
}

#[test]
fn files_that_are_wrong_later_leave_the_ones_from_before_in_use() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("node-2");
    let orders = authority("orders");
    put(&directory, &issue(&orders, &Identity::Node(2)));
    let tls = Tls::load(&directory, Owner::Node(2)).unwrap();
    assert_eq!(tls.reload(), Ok(false));
    assert_eq!(tls.warning(), None);
    fs::remove_file(directory.join(KEY)).unwrap();
    assert!(tls.reload().unwrap_err().to_string().contains("key.pem is missing"));
    tls.accept_client().unwrap();
    put(&directory, &issue(&authority("billing"), &Identity::Node(2)));
    let said = tls.reload().unwrap_err().to_string();
    assert!(said.contains("is of the cluster \"billing\", and not of \"orders\""), "{said}");
    put(&directory, &orders.issue(&Identity::Node(2), Validity::days(3)).unwrap());
    assert_eq!(tls.reload(), Ok(true));
    assert!(tls.warning().unwrap().contains("expires in 2 days"));
}

#[test]
fn a_key_that_every_user_of_the_machine_may_read_is_reported() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("node-2");
    put(&directory, &issue(&authority("orders"), &Identity::Node(2)));
    let key = directory.join(KEY);
    allow(&key, 0o644);
    let tls = Tls::load(&directory, Owner::Node(2)).unwrap();
    let warning = tls.warning().unwrap();
    assert!(warning.contains("node-2/key.pem: allow only the user that runs this program"), "{warning}");
    allow(&key, 0o640);
    assert_eq!((tls.reload(), tls.warning()), (Ok(false), None), "a group is allowed to read it");
}

#[test]
fn a_node_starts_with_a_certificate_that_is_not_valid_now_and_takes_a_valid_one_later() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("node-2");
    let orders = authority("orders");
    let now = SystemTime::now();
    for (from, words) in [(now - 20 * DAY, "has expired"), (now + DAY, "is not valid yet")] {
        put(&directory, &orders.issue(&Identity::Node(2), Validity { from, days: 10 }).unwrap());
        let tls = Tls::load_at_start(&directory, Owner::Node(2)).unwrap();
        assert!(tls.warning().unwrap().contains(words), "{:?}", tls.warning());
        assert!(tls.reload().unwrap_err().to_string().contains(words) && tls.is_out_of_date());
        put(&directory, &issue(&orders, &Identity::Node(2)));
        assert_eq!((tls.reload(), tls.warning(), tls.is_out_of_date()), (Ok(true), None, false));
    }
    // Everything else must be right.
    let other = authority("orders").issue(&Identity::Node(2), Validity { from: now - 20 * DAY, days: 10 });
    let files = Files { authority: issue(&orders, &Identity::Node(2)).authority, ..other.unwrap() };
    put(&directory, &files);
    let said = Tls::load_at_start(&directory, Owner::Node(2)).unwrap_err().to_string();
    assert!(said.contains("is of another CA"), "{said}");
}

/// Moves everything that one side has to say to the other one. Returns what the other one finds wrong.
fn pass(from: &mut Session, to: &mut Session, text: &[u8]) -> Result<Vec<u8>, TlsError> {
    let (mut bytes, mut plain) = (Vec::new(), Vec::new());
    // A session that has failed takes no text, but still has the reason for the other side.
    let _ = from.send(text, &mut bytes);
    to.receive(&mut bytes, &mut plain).map(|()| plain)
}

/// Does a handshake. Returns what the client and the node find wrong.
fn shake(client: &mut Session, node: &mut Session) -> [String; 2] {
    let mut wrong = [String::new(), String::new()];
    for _ in 0..3 {
        for (side, passed) in [(1, pass(client, node, b"")), (0, pass(node, client, b""))] {
            if let Err(error) = passed
                && wrong[side].is_empty()
            {
                wrong[side] = error.to_string();
            }
        }
    }
    wrong
}

/// Loads the files of a node or a client.
fn load(files: &Files, owner: Owner) -> Tls {
    let directory = tempfile::tempdir().unwrap();
    put(&directory.path().join("files"), files);
    Tls::load(&directory.path().join("files"), owner).unwrap()
}

#[test]
fn both_sides_know_each_other_and_exchange_text_of_any_length() {
    let orders = authority("orders");
    let ann = load(&issue(&orders, &Identity::Client("ann".into())), Owner::Client);
    let node = load(&issue(&orders, &Identity::Node(2)), Owner::Node(2));
    let (mut client, mut server) = (ann.connect().unwrap(), node.accept_client().unwrap());
    assert_eq!(shake(&mut client, &mut server), ["", ""]);
    assert_eq!(client.peer(), Some(Identity::Node(2)));
    assert_eq!(server.peer(), Some(Identity::Client("ann".into())));
    let text: Vec<u8> = (0..300_000_u32).map(|number| number as u8).collect();
    assert!(pass(&mut client, &mut server, &text).unwrap() == text);
    assert!(pass(&mut server, &mut client, &text).unwrap() == text);

    // Nodes may connect to each other, and so may this client. But it does not pass for a node.
    let (mut client, mut server) = (ann.connect().unwrap(), node.accept_node().unwrap());
    assert_eq!(shake(&mut client, &mut server), ["", ""]);
    assert_eq!(server.peer(), Some(Identity::Client("ann".into())));
}

#[test]
fn a_certificate_that_only_the_other_side_refuses_is_explained_on_both() {
    let (old, new) = (authority("orders"), authority("orders"));
    let node = load(&issue(&old, &Identity::Node(2)), Owner::Node(2));
    let stranger = issue(&new, &Identity::Client("ann".into()));
    let [said, told] =
        shake(&mut load(&stranger, Owner::Client).connect().unwrap(), &mut node.accept_client().unwrap());
    assert!(
        said.contains("the other side was issued by a CA that is not in authority.pem on this side"),
        "{said}"
    );
    assert!(told.contains("the other side refuses certificate.pem of this side"), "{told}");

    // This client trusts both authorities, but the node does not.
    let authority = [stranger.authority.clone(), issue(&old, &Identity::Node(2)).authority].concat();
    let client = load(&Files { authority, ..stranger }, Owner::Client);
    let [told, said] = shake(&mut client.connect().unwrap(), &mut node.accept_client().unwrap());
    assert!(
        said.contains("the other side was issued by a CA that is not in authority.pem on this side"),
        "{said}"
    );
    assert!(told.contains("was issued by a CA that is not in authority.pem on that side"), "{told}");

    let nobody = load(&Files { own: None, ..issue(&old, &Identity::Node(2)) }, Owner::Client);
    let [told, said] = shake(&mut nobody.connect().unwrap(), &mut node.accept_node().unwrap());
    assert!(said.contains("shows no certificate, but this port is for nodes"), "{said}");
    assert!(told.contains("the other side demands a certificate"), "{told}");
    let refused = nobody.accept_client().unwrap_err().to_string();
    assert!(refused.contains("certificate.pem is missing, but is needed to accept connections"), "{refused}");
    assert_eq!(shake(&mut nobody.connect().unwrap(), &mut node.accept_client().unwrap()), ["", ""]);

    let directory = tempfile::tempdir().unwrap();
    let validity = Validity { from: SystemTime::now() - 20 * DAY, days: 10 };
    put(&directory.path().join("files"), &old.issue(&Identity::Node(2), validity).unwrap());
    let expired = Tls::load_at_start(&directory.path().join("files"), Owner::Node(2)).unwrap();
    let [said, told] = shake(&mut nobody.connect().unwrap(), &mut expired.accept_client().unwrap());
    assert!(said.starts_with("the certificate of the other side has expired: make another"), "{said}");
    assert!(told.contains("of this side, because it has expired or is not valid yet"), "{told}");
}

#[test]
fn an_answer_without_tls_is_known_by_its_first_bytes() {
    let node = load(&issue(&authority("orders"), &Identity::Node(2)), Owner::Node(2));
    let mut frame = [7, 0, 0, 0, 1, 2, 3, 4];
    assert_eq!(node.connect().unwrap().receive(&mut frame, &mut Vec::new()), Err(TlsError::NotTls));
}

#[test]
fn an_answer_that_ends_the_session_is_explained_without_names_of_the_library() {
    let node = load(&issue(&authority("orders"), &Identity::Node(2)), Owner::Node(2));
    let record = |kind: u8, content: &[u8]| [&[kind, 3, 3, 0, content.len() as u8][..], content].concat();
    for (mut answer, words) in [
        (record(0x16, &[2, 0, 0, 0]), "has sent damaged data"),
        (record(0x15, &[2, 40]), "lacks TLS 1.3 or the encryption algorithms of this side"),
        (record(0x15, &[2, 80]), "has ended the connection: its log may say why"),
    ] {
        let said = node.connect().unwrap().receive(&mut answer, &mut Vec::new()).unwrap_err().to_string();
        assert!(said.contains(words), "{said}");
    }
}

fn run(arguments: &str, directory: &Path) -> Output {
    let mut command = command("timeout");
    command.args(["30", PROGRAM]).args(arguments.split_whitespace()).current_dir(directory);
    command.env("QUORATE_LISTEN", "127.0.0.1:0").env("RUST_LOG", "error").output().unwrap()
}

#[test]
fn two_commands_make_the_files_of_a_node_and_replace_none() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let done = |arguments: &str| {
        let output = run(arguments, path);
        assert!(output.status.success() && output.stderr.is_empty(), "{arguments}: {output:?}");
    };
    let refused = |arguments: &str, code, words: &str| {
        let output = run(arguments, path);
        let said = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{arguments}: {said}");
        assert!(said.contains(words), "{arguments}: {said}");
    };
    done("certificates init ca --cluster Orders");
    done("certificates issue ca --node 2 --out node-2");
    done("certificates issue ca --client ann --out ann");
    let rights = |file: &str| fs::metadata(path.join(file)).unwrap().permissions().mode() & 0o777;
    for key in [format!("ca/{AUTHORITY_KEY}"), format!("node-2/{KEY}"), format!("ann/{KEY}")] {
        assert_eq!(rights(&key), 0o600, "{key}");
    }
    assert_eq!(fs::read_dir(path.join("node-2")).unwrap().count(), 3, "no temporary file is left");
    Tls::load(&path.join("node-2"), Owner::Node(2)).unwrap();
    Tls::load(&path.join("ann"), Owner::Client).unwrap();
    Tls::load(&path.join("ca"), Owner::Client).unwrap();

    let key = fs::read(path.join("node-2/key.pem")).unwrap();
    refused("certificates init ca --cluster Orders", 2, "exists already");
    refused("certificates issue ca --node 3 --out node-2", 2, "exists already");
    assert_eq!(fs::read(path.join("node-2/key.pem")).unwrap(), key);
    refused("certificates issue ca --client a/b --out other", 2, "--client is \"a/b\"");
    refused("certificates issue node-2 --node 3 --out other", 1, AUTHORITY_KEY);
    done("certificates init ca-2 --cluster Orders");
    fs::copy(path.join("ca").join(AUTHORITY), path.join("ca-2").join(AUTHORITY)).unwrap();
    refused("certificates issue ca-2 --node 3 --out other", 1, "do not belong together");
    assert!(!path.join("other").exists());

    refused("--id 1 --tls node-2 --cluster Orders", 2, "is the certificate of node 2, and this is node 1");
    refused("--id 2 --tls node-2", 2, "this node is of the cluster quorate: start it with the --cluster");
    refused("--id 2 --tls node-2/key.pem --cluster Orders", 2, "give the directory that has the files");
    fs::copy(path.join("node-2/certificate.pem"), path.join("node-2").join(AUTHORITY)).unwrap();
    refused("--id 2 --tls node-2 --cluster Orders", 2, "authority.pem has the same certificate");
    refused("--tls-optional", 2, "add --tls DIR");
}
