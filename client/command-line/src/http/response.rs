//! Answers to HTTP requests.

use std::fmt::Display;

/// An answer to an HTTP request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Response {
    /// The status code, such as 200.
    pub status: u16,
    content_type: &'static str,
    body: String,
}

impl Response {
    /// A page with text.
    pub fn ok(text: impl Into<String>) -> Self {
        Self::new(200, text)
    }

    /// The answer if a condition is not met, with the reasons.
    pub fn unavailable(reasons: impl Into<String>) -> Self {
        Self::new(503, reasons)
    }

    /// A page with metrics in Prometheus' text format.
    pub fn metrics(text: String) -> Self {
        Self { content_type: "text/plain; version=0.0.4; charset=utf-8", ..Self::ok(text) }
    }

    /// The answer for an unknown path, with a text that names the right ones.
    pub fn no_such_page(advice: &str) -> Self {
        Self::new(404, advice)
    }

    pub(super) fn wrong_method() -> Self {
        Self::new(405, "only GET, HEAD and OPTIONS are possible here\n")
    }

    pub(super) fn malformed(error: &dyn Display) -> Self {
        Self::new(400, format!("this is not an HTTP/1.1 request: {error}\n"))
    }

    pub(super) fn head_too_long() -> Self {
        Self::new(431, "the head of the request is too long\n")
    }

    fn new(status: u16, body: impl Into<String>) -> Self {
        Self { status, content_type: "text/plain; charset=utf-8", body: body.into() }
    }

    /// The bytes of the answer. A client that sent HEAD gets it without its body.
    pub(super) fn encode(&self, with_body: bool) -> Vec<u8> {
        let reason = match self.status {
            200 => "OK",
            400 => "Bad Request",
            404 => "Not Found",
            405 => "Method Not Allowed",
            431 => "Request Header Fields Too Large",
            _ => "Service Unavailable",
        };
        let allow = if self.status == 405 { "Allow: GET, HEAD, OPTIONS\r\n" } else { "" };
        let mut text = format!(
            "HTTP/1.1 {} {reason}\r\n{allow}Content-Type: {}\r\nContent-Length: {}\r\n\
             Cache-Control: no-store\r\nConnection: close\r\n\r\n",
            self.status,
            self.content_type,
            self.body.len()
        );
        if with_body {
            text.push_str(&self.body);
        }
        text.into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_to_head_has_the_same_head_and_no_body() {
        let response = Response::ok("alive\n");
        let (full, head) = (response.encode(true), response.encode(false));
        assert_eq!(full, [&head[..], b"alive\n"].concat());
        assert!(String::from_utf8(head).unwrap().contains("\r\nContent-Length: 6\r\n"));
    }

    #[test]
    fn a_wrong_method_is_answered_with_the_right_ones() {
        let text = String::from_utf8(Response::wrong_method().encode(true)).unwrap();
        assert!(
            text.starts_with("HTTP/1.1 405 Method Not Allowed\r\nAllow: GET, HEAD, OPTIONS\r\n"),
            "{text}"
        );
    }
}
