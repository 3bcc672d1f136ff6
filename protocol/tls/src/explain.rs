//! Turns an error of TLS into one line that says what is wrong and what to change.
//!
//! The side that finds a wrong certificate knows the reason. The other side, which has this certificate, only
//! gets an alert, which is a number. But its operator is the one who can replace the certificate. So both
//! sides explain the error.

use rustls::{AlertDescription, CertificateError, Error};

use crate::{AUTHORITY, CERTIFICATE, TlsError};

/// The text for two sides that have no version of TLS or no algorithm in common. Either side may notice it.
const NOTHING_IN_COMMON: &str =
    "the other side lacks TLS 1.3 or the encryption algorithms of this side: use a newer program there";

/// The text for bytes that cannot be a part of this TLS session.
const OUT_OF_PLACE: &str = "the other side has sent damaged data, or does not speak TLS correctly: check the \
                            network, and which program runs there";

pub(crate) fn explain(error: &Error) -> TlsError {
    TlsError::Wrong(match error {
        Error::InvalidCertificate(error) => found(error),
        Error::AlertReceived(alert) => told(*alert),
        Error::NoCertificatesPresented => {
            "the other side shows no certificate, but this port is for nodes: clients have a port of their own"
                .to_owned()
        }
        Error::PeerIncompatible(_) => NOTHING_IN_COMMON.to_owned(),
        Error::DecryptError
        | Error::InappropriateHandshakeMessage { .. }
        | Error::InappropriateMessage { .. }
        | Error::InvalidMessage(_)
        | Error::PeerMisbehaved(_)
        | Error::PeerSentOversizedRecord => OUT_OF_PLACE.to_owned(),
        other => format!("this side cannot encrypt the connection: please report this bug ({other})"),
    })
}

/// The error for received bytes that the TLS library refuses before it has looked at them, such as a message
/// that is far too long.
pub(crate) fn out_of_place() -> TlsError {
    TlsError::Wrong(OUT_OF_PLACE.to_owned())
}

/// What is wrong with the other side's certificate.
fn found(error: &CertificateError) -> String {
    use CertificateError::{
        BadSignature, Expired, ExpiredContext, InvalidPurpose, InvalidPurposeContext, NotValidForName,
        NotValidForNameContext, NotValidYet, NotValidYetContext, UnknownIssuer,
    };
    let what = match error {
        Expired | ExpiredContext { .. } => "has expired: make another for that side".to_owned(),
        NotValidYet | NotValidYetContext { .. } => {
            "is not valid yet: compare the clocks of both machines".to_owned()
        }
        UnknownIssuer | BadSignature => {
            format!(
                "was issued by a CA that is not in {AUTHORITY} on this side: use files of one cluster \
                 on both sides"
            )
        }
        NotValidForName | NotValidForNameContext { .. } => {
            "belongs to another cluster, or to a client: check the address".to_owned()
        }
        InvalidPurpose | InvalidPurposeContext { .. } => {
            "is of the wrong kind: nodes need a node's certificate, clients a client's; make another for that side"
                .to_owned()
        }
        _ => "is damaged, or of a kind that Quorate does not support: make another for that side".to_owned(),
    };
    format!("the certificate of the other side {what}")
}

/// What the other side has found wrong with the certificate of this side.
fn told(alert: AlertDescription) -> String {
    let what = match alert {
        AlertDescription::CertificateExpired => {
            "has expired or is not valid yet: make another, or compare the clocks of both machines".to_owned()
        }
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            format!(
                "was issued by a CA that is not in {AUTHORITY} on that side: use files of one cluster \
                 on both sides"
            )
        }
        AlertDescription::BadCertificate => "belongs to another cluster: check the address".to_owned(),
        AlertDescription::UnsupportedCertificate => {
            "is of the wrong kind: nodes need a node's certificate, clients a client's; make another"
                .to_owned()
        }
        AlertDescription::CertificateRequired => {
            return format!(
                "the other side demands a certificate: add {CERTIFICATE} on this side, or use another address"
            );
        }
        AlertDescription::ProtocolVersion
        | AlertDescription::HandshakeFailure
        | AlertDescription::InsufficientSecurity => return NOTHING_IN_COMMON.to_owned(),
        AlertDescription::CertificateRevoked
        | AlertDescription::CertificateUnknown
        | AlertDescription::AccessDenied => {
            "is damaged, or of a kind that the other side does not support: make another".to_owned()
        }
        _ => return "the other side has ended the connection: its log may say why".to_owned(),
    };
    format!("the other side refuses {CERTIFICATE} of this side, because it {what}")
}
