//! The heads of requests to the proxy of routes.

use goat_proxy::head_scanner::HeadScanner;

const HEADS: [&str; 6] = [
    "GET / HTTP/1.1\r\nHost: a\r\n\r\n",
    "POST /a HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    "\r\n\nPOST / HTTP/1.0\nCONTENT-LENGTH:3\n\nabc",
    "POST /content-length: HTTP/1.1\r\nX-Content-Length: 3\r\nContent-Lengths: 3\r\nA: content-length:\r\n\r\n",
    "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nContent-Length: 3\r\n\r\n",
    "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
];
/// hyper's limit.
const MAX_HEADERS: usize = 100;

pub(super) fn head_samples() -> Vec<Vec<u8>> {
    HEADS.map(Vec::from).into()
}

fn scan<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> HeadScanner {
    let mut scanner = HeadScanner::default();
    pieces.into_iter().for_each(|piece| scanner.scan(piece));
    scanner
}

/// The verdict does not depend on how the bytes are split. For each head that hyper accepts, it is that of hyper's parser.
pub(super) fn head(bytes: &[u8]) {
    let whole = scan([bytes]);
    for size in [1, 2, 3, 7, 16] {
        assert_eq!(scan(bytes.chunks(size)), whole, "in pieces of {size}");
    }
    assert_eq!(scan(bytes.split_inclusive(|byte| *byte == b'\r')), whole, "split within the ends of lines");

    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    let Ok(httparse::Status::Complete(head_bytes)) = request.parse(bytes) else { return };
    let has_content_length = request.headers.iter().any(|header| header.name.eq_ignore_ascii_case("content-length"));
    assert_eq!(whole.has_content_length, has_content_length, "the verdict on Content-Length");
    assert!(scan([&bytes[..head_bytes]]).has_ended, "the head ends too late");
    assert!(!scan([&bytes[..head_bytes - 1]]).has_ended, "the head ends too early");
}
