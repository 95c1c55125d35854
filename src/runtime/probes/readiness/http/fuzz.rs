//! The properties that the fuzz target checks for HTTP responses.

use super::super::fuzz::{block_on, in_two_packets};
use super::{MAX_HEAD, Target, read_response};

/// Checks that the result does not depend on how a response is split into packets, and that a
/// redirect can neither leave the host nor add anything to the request.
pub fn http_reply(data: &[u8]) {
    let read = |at| {
        let stream = tokio::io::join(in_two_packets(data, at), tokio::io::sink());
        block_on(read_response(Box::new(stream), |status| status / 100 == 3))
            .map_err(|error| error.kind())
    };
    let result = read(0);
    let first_line = data.iter().position(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    // The limit on the head is checked between reads.
    if data.len() < MAX_HEAD {
        assert_eq!((&read(first_line), &read(data.len() / 2)), (&result, &result));
    }
    let Ok((_, Some(location))) = result else { return };
    for (url, alias) in [("http://a:81/b/c?d", None), ("https://[::1]", Some("shop"))] {
        let from = Target::of(url).expect("a valid URL");
        let Some(next) = from.redirected(&location, alias) else { continue };
        assert!(next.host_and_port().0.eq_ignore_ascii_case(from.host_and_port().0), "{next:?}");
        assert!(next.path.starts_with('/'), "{next:?}");
        assert!(
            !format!("{}{}", next.authority, next.path).contains([' ', '\r', '\n']),
            "{next:?}"
        );
    }
}
