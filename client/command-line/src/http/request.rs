//! Reads the head of an HTTP request.

use httparse::{EMPTY_HEADER, Status};

use super::response::Response;

/// The greatest size of a request's head: its first line and its headers.
pub const HEAD_BYTES_MAX: usize = 8 << 10;

const HEADERS_MAX: usize = 64;

/// What a request asks for.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Request {
    /// The path, without the query that may follow it.
    pub(super) path: String,
    /// Whether the client wants only the head of the answer.
    pub(super) is_head: bool,
}

/// Reads the request at the start of `buffer`. Returns `None` if more bytes are needed. The error is the
/// answer to a request that is not served.
pub(super) fn parse(buffer: &[u8]) -> Result<Option<Request>, Response> {
    let mut headers = [EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    match request.parse(buffer) {
        Ok(Status::Partial) => return Ok(None),
        Ok(Status::Complete(_)) => {}
        Err(httparse::Error::TooManyHeaders) => return Err(Response::head_too_long()),
        Err(error) => return Err(Response::malformed(&error)),
    }
    let is_head = match request.method {
        // HAProxy checks with OPTIONS unless it is told otherwise.
        Some("GET" | "OPTIONS") => false,
        Some("HEAD") => true,
        _ => return Err(Response::wrong_method()),
    };
    let target = request.path.unwrap_or_default();
    let path = target.split_once('?').map_or(target, |(path, _)| path).to_owned();
    Ok(Some(Request { path, is_head }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(buffer: &[u8]) -> u16 {
        parse(buffer).unwrap_err().status
    }

    #[test]
    fn a_request_is_read_when_its_head_is_complete() {
        let head = b"GET /metrics?name=a HTTP/1.1\r\nHost: node\r\n\r\n";
        assert!((0..head.len()).all(|end| parse(&head[..end]) == Ok(None)));
        assert_eq!(parse(head), Ok(Some(Request { path: "/metrics".into(), is_head: false })));
        assert_eq!(parse(b"HEAD / HTTP/1.0\r\n\r\n"), Ok(Some(Request { path: "/".into(), is_head: true })));
    }

    #[test]
    fn a_request_that_is_not_served_is_answered_with_the_reason() {
        assert_eq!(status(b"POST /metrics HTTP/1.1\r\n\r\n"), 405);
        assert_eq!(status(b"\x16\x03\x01\x02\x00\x01\x00"), 400, "the beginning of a TLS handshake");
        assert_eq!(status(b"GET / HTTP/2.0\r\n\r\n"), 400);
        let headers = "a: b\r\n".repeat(HEADERS_MAX + 1);
        assert_eq!(status(format!("GET / HTTP/1.1\r\n{headers}\r\n").as_bytes()), 431);
    }
}
