//! Tests of a session against the ordinary, buffered interface of rustls, which stands for any other program.

use std::io::{Read, Write};
use std::sync::Arc;

use rustls::client::UnbufferedClientConnection;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::server::UnbufferedServerConnection;
use rustls::{
    CipherSuiteCommon, ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection,
    SupportedCipherSuite, Tls13CipherSuite,
};

use super::*;

const DOMAIN: &str = "test.quorate";

/// A session, and the program at the other end of its connection.
struct Pair {
    session: Session,
    other: rustls::Connection,
    /// The most bytes that arrive at the session at once.
    piece_bytes: usize,
}

/// Both sides must change their keys after this many records. Real keys last for millions.
const RECORDS_FOR_A_KEY: u64 = 8;

fn provider(suite: SupportedCipherSuite) -> Arc<CryptoProvider> {
    let real = suite.tls13().unwrap();
    let common = CipherSuiteCommon { confidentiality_limit: RECORDS_FOR_A_KEY, ..real.common };
    let suite = SupportedCipherSuite::Tls13(Box::leak(Box::new(Tls13CipherSuite { common, ..*real })));
    Arc::new(CryptoProvider { cipher_suites: vec![suite], ..(*crate::certificates::provider()).clone() })
}

/// A pair whose session is the client, and one whose session is the server. The other program makes records
/// of at most `record_bytes`, so a message of the handshake may need several.
fn pairs(piece_bytes: usize, record_bytes: Option<usize>) -> [Pair; 2] {
    let made = rcgen::generate_simple_self_signed([DOMAIN.to_owned()]).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    let configs = |suite| {
        let client =
            ClientConfig::builder_with_provider(provider(suite)).with_safe_default_protocol_versions();
        let client = client.unwrap().with_root_certificates(roots.clone()).with_no_client_auth();
        let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
        let server =
            ServerConfig::builder_with_provider(provider(suite)).with_safe_default_protocol_versions();
        let server = server.unwrap().with_no_client_auth();
        (client, server.with_single_cert(vec![made.cert.der().clone()], key.into()).unwrap())
    };

    let name = || DOMAIN.try_into().unwrap();
    let (client, server) = configs(crate::certificates::provider().cipher_suites[0]);
    let own_client = UnbufferedClientConnection::new(client.into(), name()).unwrap();
    let own_server = UnbufferedServerConnection::new(server.into()).unwrap();
    let (mut client, mut server) = configs(TLS13_AES_128_GCM_SHA256);
    (client.max_fragment_size, server.max_fragment_size) = (record_bytes, record_bytes);
    [
        (Connection::Client(own_client), ServerConnection::new(server.into()).unwrap().into()),
        (Connection::Server(own_server), ClientConnection::new(client.into(), name()).unwrap().into()),
    ]
    .map(|(own, mut other): (_, rustls::Connection)| {
        other.set_buffer_limit(None);
        Pair { session: Session::new(own, DOMAIN.to_owned()), other, piece_bytes }
    })
}

impl Pair {
    /// Lets the session send. Returns what the other program has decrypted.
    fn send(&mut self, plain: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let (mut records, mut decrypted) = (Vec::new(), Vec::new());
        self.session.send(plain, &mut records).unwrap();
        let mut rest = &records[..];
        while !rest.is_empty() {
            self.other.read_tls(&mut rest).unwrap();
            let bytes = self.other.process_new_packets()?.plaintext_bytes_to_read();
            self.other.reader().take(bytes as u64).read_to_end(&mut decrypted).unwrap();
        }
        Ok(decrypted)
    }

    /// The records with which the other program sends `plain`.
    fn records_of(&mut self, plain: &[u8]) -> Vec<u8> {
        let mut records = Vec::new();
        self.other.writer().write_all(plain).unwrap();
        while self.other.wants_write() {
            self.other.write_tls(&mut records).unwrap();
        }
        records
    }

    /// Lets the other program send. Returns what the session has decrypted.
    fn receive(&mut self, plain: &[u8]) -> Result<Vec<u8>, TlsError> {
        let mut decrypted = Vec::new();
        for piece in self.records_of(plain).chunks_mut(self.piece_bytes) {
            self.session.receive(piece, &mut decrypted)?;
        }
        Ok(decrypted)
    }

    /// Completes the handshake. Returns what the other program has decrypted meanwhile.
    fn shake(&mut self) -> Vec<u8> {
        let mut decrypted = Vec::new();
        for _ in 0..3 {
            assert_eq!(self.receive(b"").unwrap(), b"");
            decrypted.extend(self.send(b"").unwrap());
        }
        assert!(!self.other.is_handshaking());
        decrypted
    }
}

fn text(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|number| (number % 251) as u8).collect()
}

#[test]
fn text_arrives_whole_wherever_the_network_and_the_records_cut_it() {
    for (piece_bytes, record_bytes) in [(1, None), (7, Some(64)), (5_000, Some(64)), (256 << 10, None)] {
        for mut pair in pairs(piece_bytes, record_bytes) {
            pair.shake();
            for bytes in [1, 100, 16 << 10, (16 << 10) + 1, 3] {
                assert!(pair.receive(&text(bytes)).unwrap() == text(bytes), "{piece_bytes}, {bytes}");
                assert!(pair.send(&text(bytes)).unwrap() == text(bytes), "{piece_bytes}, {bytes}");
            }
            assert_eq!(pair.session.unfinished, b"");
        }
    }
}

#[test]
fn a_handshake_agrees_on_x25519_at_the_first_try() {
    for mut pair in pairs(100, None) {
        pair.shake();
        assert_eq!(pair.other.negotiated_key_exchange_group().unwrap().name(), rustls::NamedGroup::X25519);
        assert_eq!(pair.other.handshake_kind(), Some(rustls::HandshakeKind::Full));
    }
}

#[test]
fn what_is_sent_during_the_handshake_arrives_once_and_in_order() {
    for mut pair in pairs(100, None) {
        assert_eq!(pair.send(b"one ").unwrap(), b"");
        assert_eq!(pair.send(b"two").unwrap(), b"");
        assert_eq!(pair.shake(), b"one two");
        assert_eq!(pair.send(b"three").unwrap(), b"three");
    }
}

#[test]
fn a_session_sends_while_a_record_has_arrived_in_part() {
    for mut pair in pairs(100, None) {
        pair.shake();
        let (mut records, mut decrypted) = (pair.records_of(b"question"), Vec::new());
        for byte in records.chunks_mut(1) {
            assert_eq!(pair.send(b"answer").unwrap(), b"answer");
            pair.session.receive(byte, &mut decrypted).unwrap();
        }
        assert_eq!(decrypted, b"question");
    }
}

#[test]
fn a_session_outlasts_its_keys() {
    for mut pair in pairs(100, None) {
        pair.shake();
        for _ in 0..10 * RECORDS_FOR_A_KEY {
            assert_eq!(pair.send(b"out").unwrap(), b"out");
        }
        for _ in 0..10 * RECORDS_FOR_A_KEY {
            assert_eq!(pair.receive(b"in").unwrap(), b"in");
            assert_eq!(pair.send(b"out").unwrap(), b"out");
        }
    }
}

#[test]
fn a_session_prefetches_its_new_keys_after_a_change() {
    for mut pair in pairs(100, None) {
        pair.shake();
        let before = [pair.session.keys.encrypter, pair.session.keys.decrypter];
        assert!(before[0] != before[1] && !before.contains(&MemoryRange::default()), "{before:?}");
        // The session changes its key, and asks the other program to do so, too.
        for _ in 0..=RECORDS_FOR_A_KEY {
            pair.session.prefetch_to_send();
            pair.send(b"out").unwrap();
        }
        assert_ne!(pair.session.keys.encrypter, before[0]);
        assert_eq!(pair.session.keys.decrypter, before[1]);
        pair.session.prefetch_to_receive();
        pair.receive(b"in").unwrap();
        assert_ne!(pair.session.keys.decrypter, before[1]);
    }
}

#[test]
fn a_changed_record_ends_the_session_and_the_other_side_is_told() {
    for mut pair in pairs(100, None) {
        pair.shake();
        let (mut records, mut decrypted) = (pair.records_of(b"question"), Vec::new());
        *records.last_mut().unwrap() ^= 1;
        assert_eq!(pair.session.receive(&mut records, &mut decrypted), Err(out_of_place()));
        assert_eq!(decrypted, b"");
        assert!(pair.session.has_output());
        assert_eq!(pair.send(b""), Err(rustls::Error::AlertReceived(rustls::AlertDescription::BadRecordMac)));
        assert_eq!(pair.session.receive(&mut [0x17], &mut decrypted), Err(TlsError::Closed));
        assert!(pair.session.send(b"answer", &mut Vec::new()).is_err());
    }
}

#[test]
fn the_end_of_a_session_is_answered_and_only_text_before_it_arrives() {
    for mut pair in pairs(1_000, None) {
        pair.shake();
        pair.other.writer().write_all(b"last").unwrap();
        pair.other.send_close_notify();
        assert_eq!(pair.receive(b"").unwrap(), b"last");
        assert!(pair.session.has_output());
        pair.send(b"").unwrap();
        assert!(pair.other.process_new_packets().unwrap().peer_has_closed());
        assert_eq!(pair.session.receive(&mut [0x17], &mut Vec::new()), Err(TlsError::Closed));
    }
}

#[test]
fn a_handshake_message_in_tiny_records_takes_bounded_memory() {
    let [_, Pair { mut session, .. }] = pairs(1, None);
    let hello_of_65_000_bytes = [1, 0, 0xfd, 0xe8].into_iter().chain([0; 65_000]);
    let mut records: Vec<u8> = hello_of_65_000_bytes.flat_map(|byte| [0x16, 3, 3, 0, 1, byte]).collect();
    let taken = records
        .chunks_mut(4 << 10)
        .take_while(|piece| session.receive(&mut piece.to_vec(), &mut Vec::new()).is_ok());
    assert_eq!(taken.count(), UNFINISHED_BYTES_MAX / (4 << 10));
}
