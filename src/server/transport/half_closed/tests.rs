//! Tests of the end of the received data, on a paused clock.

use kvorum_member::os::task;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::time::Instant;

use super::*;

#[tokio::test(start_paused = true)]
async fn the_end_is_reported_after_the_answer_is_sent() {
    let (near, mut far) = tokio::io::duplex(64);
    far.write_all(b"ask").await.unwrap();
    far.shutdown().await.unwrap();
    let answering = Answering::default();
    let stream = HalfClosed::new(near, answering.clone());
    let (mut reading, mut writing) = tokio::io::split(stream);
    let request = answering.begin();
    assert_eq!(reading.read(&mut [0; 8]).await.unwrap(), 3);
    let began = Instant::now();
    task::spawn(async move {
        sleep(HALF_CLOSED_MAX / 4).await;
        drop(request.until_sent(Body::empty()));
        sleep(HALF_CLOSED_MAX / 4).await;
        writing.flush().await.unwrap();
    });
    assert_eq!(reading.read(&mut [0; 8]).await.unwrap(), 0);
    assert_eq!(began.elapsed(), HALF_CLOSED_MAX / 2);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_is_gone_is_not_waited_for() {
    let (near, far) = tokio::io::duplex(64);
    drop(far);
    let answering = Answering::default();
    let mut stream = HalfClosed::new(near, answering.clone());
    let began = Instant::now();
    assert_eq!(stream.read(&mut [0; 8]).await.unwrap(), 0);
    assert_eq!(began.elapsed(), Duration::ZERO, "nothing was asked");
    let watch = http::Response::builder().extension(Endless).body(Body::empty()).unwrap();
    let _watch = answering.begin().answer(watch);
    stream.flush().await.unwrap();
    assert_eq!(stream.read(&mut [0; 8]).await.unwrap(), 0);
    assert_eq!(began.elapsed(), Duration::ZERO, "a watch ends at once");
    let _request = answering.begin();
    assert_eq!(stream.read(&mut [0; 8]).await.unwrap(), 0);
    assert_eq!(began.elapsed(), HALF_CLOSED_MAX);
}

/// Polls the connection as the library does, until it reads something or fails.
async fn read_and_flush(stream: &mut HalfClosed<DuplexStream>) -> io::Result<usize> {
    std::future::poll_fn(|cx| {
        let mut bytes = [0; 8];
        let mut read = ReadBuf::new(&mut bytes);
        if Pin::new(&mut *stream).poll_read(cx, &mut read)?.is_ready() {
            return Poll::Ready(Ok(read.filled().len()));
        }
        ready!(Pin::new(&mut *stream).poll_flush(cx))?;
        Poll::Pending
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn a_probe_finds_a_client_that_is_gone_at_once() {
    let (near, far) = tokio::io::duplex(64);
    drop(far);
    let answering = Answering::default();
    let mut stream = HalfClosed::new(near, answering.clone());
    let _request = answering.begin();
    answering.end_on_disconnect();
    let began = Instant::now();
    assert_eq!(read_and_flush(&mut stream).await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_probe_finds_a_client_whose_reset_takes_a_second() {
    let (near, mut far) = tokio::io::duplex(64);
    far.shutdown().await.unwrap();
    let answering = Answering::default();
    let mut stream = HalfClosed::new(near, answering.clone());
    let _request = answering.begin();
    answering.end_on_disconnect();
    task::spawn(async move {
        sleep(Duration::from_secs(1)).await;
        drop(far);
    });
    assert_eq!(read_and_flush(&mut stream).await.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_reads_gets_the_same_response_after_any_number_of_probes() {
    const RESPONSE: &str = "HTTP/1.1 200 OK\r\n\r\n";
    for wait_ms in [1, 10, 50, 200, 1000, 5000] {
        let (near, mut far) = tokio::io::duplex(64);
        far.shutdown().await.unwrap();
        let answering = Answering::default();
        let mut stream = HalfClosed::new(near, answering.clone());
        let request = answering.begin();
        answering.end_on_disconnect();
        let wait = Duration::from_millis(wait_ms);
        tokio::time::timeout(wait, read_and_flush(&mut stream)).await.unwrap_err();

        let response = request.answer(http::Response::new(Body::empty()));
        for part in RESPONSE.as_bytes().chunks(3) {
            stream.write_all(part).await.unwrap();
            stream.flush().await.unwrap();
            tokio::time::timeout(wait, read_and_flush(&mut stream)).await.unwrap_err();
        }
        drop((response, stream));
        let mut received = String::new();
        far.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, RESPONSE, "after {wait_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn no_probe_falls_into_the_response_to_an_earlier_pipelined_request() {
    let (near, mut far) = tokio::io::duplex(64);
    far.shutdown().await.unwrap();
    let answering = Answering::default();
    let mut stream = HalfClosed::new(near, answering.clone());
    let earlier = answering.begin();
    stream.write_all(b"HTTP/1.1 ").await.unwrap();
    drop(earlier);
    let request = answering.begin();
    answering.end_on_disconnect();
    assert_eq!(read_and_flush(&mut stream).await.unwrap(), 0);
    drop((request, stream));
    let mut received = String::new();
    far.read_to_string(&mut received).await.unwrap();
    assert_eq!(received, "HTTP/1.1 ");
}

#[tokio::test(start_paused = true)]
async fn data_that_is_read_in_search_of_its_end_reaches_the_library_in_order() {
    let sent = Vec::from_iter((0..2 * READ_AHEAD_BYTES_MAX).map(|index| (index % 251) as u8));
    let (near, mut far) = tokio::io::duplex(sent.len());
    far.write_all(&sent).await.unwrap();
    let answering = Answering::default();
    let mut stream = HalfClosed::new(near, answering.clone());
    let _request = answering.begin();
    answering.end_on_disconnect();
    stream.flush().await.unwrap();
    assert_eq!(stream.read_ahead.len(), READ_AHEAD_BYTES_MAX);
    let mut received = vec![0; sent.len()];
    stream.read_exact(&mut received).await.unwrap();
    assert_eq!(received, sent);
}
