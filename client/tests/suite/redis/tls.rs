//! TLS between Redis clients and the proxy.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::process::Stdio;
use std::sync::Arc;

use futures_rustls::rustls::pki_types::CertificateDer;
use futures_rustls::rustls::{self, ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tempfile::TempDir;

use super::process::{observed, request};
use super::{Proxy, small};
use crate::programs::{PATIENCE, Program, quorate, servers, wait_for};

const NAME: &str = "redis.example";

pub(super) type Encrypted = StreamOwned<ClientConnection, TcpStream>;

/// A certificate that is its own authority, and its files.
pub(super) struct Host {
    der: CertificateDer<'static>,
    certificate: String,
    key: String,
    _directory: TempDir,
}

impl Host {
    pub(super) fn new() -> Self {
        Self::valid_in(2000..4000)
    }

    fn valid_in(years: Range<i32>) -> Self {
        let mut params = rcgen::CertificateParams::new([NAME.into()]).unwrap();
        params.not_before = rcgen::date_time_ymd(years.start, 1, 1);
        params.not_after = rcgen::date_time_ymd(years.end, 1, 1);
        let key = rcgen::KeyPair::generate().unwrap();
        let (made, directory) = (params.self_signed(&key).unwrap(), TempDir::new().unwrap());
        let [certificate, key] =
            [("host.pem", made.pem()), ("host-key.pem", key.serialize_pem())].map(|(name, text)| {
                let path = format!("{}/{name}", directory.path().display());
                fs::write(&path, text).unwrap();
                path
            });
        Self { der: made.der().clone(), certificate, key, _directory: directory }
    }

    pub(super) fn options(&self) -> [&str; 4] {
        ["--certificate", &self.certificate, "--key", &self.key]
    }

    fn copy_over(&self, other: &Self) {
        fs::copy(&self.certificate, &other.certificate).unwrap();
        fs::copy(&self.key, &other.key).unwrap();
    }

    fn connect(&self, proxy: &Proxy) -> io::Result<Encrypted> {
        self.encrypt(TcpStream::connect(&proxy.address)?)
    }

    /// Begins TLS as a client that trusts only this certificate.
    #[allow(deprecated, reason = "only because ring has no post-quantum algorithms")]
    pub(super) fn encrypt(&self, mut socket: TcpStream) -> io::Result<Encrypted> {
        let mut roots = RootCertStore::empty();
        roots.add(self.der.clone()).unwrap();
        let config = ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
        let config = config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let config = Arc::new(config.with_no_client_auth());
        let mut session = ClientConnection::new(config, NAME.try_into().unwrap()).unwrap();
        socket.set_read_timeout(Some(PATIENCE))?;
        session.complete_io(&mut socket)?;
        Ok(StreamOwned::new(session, socket))
    }
}

/// Sends commands and QUIT, and returns all answers. That fails unless the proxy ends TLS in order.
fn converse(mut client: Encrypted, commands: &[u8]) -> String {
    client.write_all(&[commands, b"QUIT\r\n"].concat()).unwrap();
    let mut answers = String::new();
    client.read_to_string(&mut answers).unwrap();
    answers
}

#[test]
fn a_client_with_tls_is_served_and_one_without_is_told_why_not() {
    let host = Host::new();
    let (_cluster, proxy) = small(&host.options());
    let _silent = proxy.connect();
    let mut plain = proxy.connect();
    assert!(plain.ask("SET plain 1").starts_with("-ERR this port is for connections with TLS"));
    assert_eq!(plain.reply(), "");
    let value = "v".repeat(500_000);
    let commands = redis::pipe().set("a", &value).get("a").exists("plain").get_packed_pipeline();
    let answers = converse(host.connect(&proxy).unwrap(), &commands);
    assert!(answers == format!("+OK\r\n$500000\r\n{value}\r\n:0\r\n+OK\r\n"), "{answers:.80}");
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn new_files_are_used_once_they_belong_together_and_open_connections_stay() {
    let old = Host::new();
    let new = Host::new();
    let cluster = crate::shards::builder(1).start().unwrap();
    let mut command = quorate(&servers(&cluster), &["redis", "--listen", "127.0.0.1:0"]);
    command.args(old.options()).stderr(Stdio::piped());
    let mut proxy = Proxy::of(command);
    let mut said = BufReader::new(proxy.process.stderr.take().unwrap()).lines().map(Result::unwrap);
    fs::rename(&new.certificate, &old.certificate).unwrap();
    assert!(said.any(|line| line.contains("stays in use") && line.contains("does not belong")));
    let open = old.connect(&proxy).unwrap();
    fs::rename(&new.key, &old.key).unwrap();
    let renewed = wait_for("the new certificate", || new.connect(&proxy).ok());
    assert!(old.connect(&proxy).is_err());
    assert_eq!([open, renewed].map(|client| converse(client, b"PING\r\n")), ["+PONG\r\n+OK\r\n"; 2]);
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_certificate_with_wrong_dates_makes_the_proxy_unready_and_replaces_no_valid_one() {
    let (files, valid) = (Host::valid_in(2000..2001), Host::new());
    let cluster = crate::shards::builder(1).start().unwrap();
    let (mut proxy, http) = observed(&cluster, &files.options());
    proxy.wait_logged("host.pem has expired");
    assert_eq!(request(&http, "GET /readyz").0, 503);
    valid.copy_over(&files);
    proxy.wait_logged("the proxy is ready");
    for (years, words) in [(2000..2001, "has expired"), (3000..3001, "is not valid yet")] {
        Host::valid_in(years).copy_over(&files);
        assert!(proxy.wait_logged(words).contains("stays in use"));
        assert_eq!(converse(valid.connect(&proxy).unwrap(), b""), "+OK\r\n");
        assert_eq!(request(&http, "GET /readyz").0, 200);
    }
}

#[test]
fn wrong_files_are_named_and_the_proxy_does_not_start() {
    let host = Host::new();
    let other = Host::new();
    let node = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let missing = format!("{}-missing", host.key);
    for (options, expected) in [
        (&["--certificate", &host.certificate, "--key", &other.key][..], "host-key.pem does not belong"),
        (&["--certificate", &host.key, "--key", &host.key], "host-key.pem has no certificate"),
        (&["--certificate", &host.certificate, "--key", &host.certificate], "host.pem has no private key"),
        (&["--certificate", &host.certificate, "--key", &missing], "-missing is missing"),
        (&["--certificate", &host.certificate], "--key <FILE>"),
    ] {
        let arguments = [&["redis", "--listen", "127.0.0.1:0"], options].concat();
        let output = quorate(&node.local_addr().unwrap().to_string(), &arguments).ended();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(2) && said.contains(expected), "{said}");
    }
}
