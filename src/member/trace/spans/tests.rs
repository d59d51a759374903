use http::HeaderMap;

use super::{ATTRIBUTE_BYTES_MAX, Export, Settings, Span, Tracer, text};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

/// A tracer whose collector never answers.
fn tracer(samples_per_million: u64) -> (Tracer, Export, std::net::TcpListener) {
    let collector = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let settings = Settings {
        address: collector.local_addr().unwrap().to_string(),
        service_name: "etcd".to_owned(),
        instance_id: String::new(),
        samples_per_million,
    };
    let (tracer, export) = Tracer::start(&settings).unwrap();
    (tracer, export, collector)
}

fn call(tracer: &Tracer, traceparent: &str) -> Option<Span> {
    let mut headers = HeaderMap::new();
    if !traceparent.is_empty() {
        headers.insert("traceparent", traceparent.parse().unwrap());
    }
    tracer.call(&headers, || ("call".to_owned(), Vec::new()))
}

#[tokio::test]
async fn the_caller_decides_and_else_the_rate() {
    let sampled = format!("00-{TRACE}-00f067aa0ba902b7-01");
    let unsampled = format!("00-{TRACE}-00f067aa0ba902b7-00");
    let no_trace = format!("00-{}-00f067aa0ba902b7-00", "0".repeat(32));
    let no_span = format!("00-{TRACE}-0000000000000000-00");
    for (rate, others) in [(0, false), (1_000_000, true)] {
        let (tracer, _export, _collector) = tracer(rate);
        for (traceparent, expected) in [
            ("", others),
            (&sampled, true),
            (&unsampled, false),
            ("invalid", others),
            (&no_trace, others),
            (&no_span, others),
        ] {
            let span = call(&tracer, traceparent);
            assert_eq!(span.is_some(), expected, "{traceparent:?} at {rate}");
        }
        assert_eq!(tracer.root("put", Vec::new).is_some(), others, "at {rate}");
    }
}

#[tokio::test]
async fn about_as_many_are_sampled_as_the_rate_says() {
    let (tracer, _export, _collector) = tracer(250_000);
    let sampled = (0..4000).filter(|_| call(&tracer, "").is_some()).count();
    // The limits are seven standard deviations away.
    assert!((800..1200).contains(&sampled), "{sampled}");
}

#[tokio::test]
async fn another_member_continues_the_trace() {
    let (here, _export, _collector) = tracer(0);
    let (there, _export, _collector) = tracer(0);
    let span = call(&here, &format!("00-{TRACE}-00f067aa0ba902b7-01")).unwrap();
    let traceparent = span.traceparent();
    assert!(traceparent.starts_with(&format!("00-{TRACE}-")), "{traceparent}");
    let continued = there.continued(&traceparent).unwrap();
    assert_eq!(continued.traceparent(), traceparent);
    assert!(continued.stage("queue").traceparent().starts_with(&format!("00-{TRACE}-")));
    for invalid in ["", "00", "00-0-0-01", "\n"] {
        assert!(there.continued(invalid).is_none(), "{invalid:?}");
    }
}

#[test]
fn a_key_becomes_text_of_limited_length() {
    let shown = |bytes: &[u8]| text("key", bytes).value.as_str().into_owned();
    assert_eq!(shown(b"a/b"), "a/b");
    assert_eq!(shown(b"a\xff"), "a\u{fffd}");
    assert_eq!(shown(&[b'k'; 2 * ATTRIBUTE_BYTES_MAX]).len(), ATTRIBUTE_BYTES_MAX);
}
