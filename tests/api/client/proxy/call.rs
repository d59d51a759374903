//! One call in the proxy. Nothing moves in either direction unless the test moves it, so a call that the test only
//! keeps is silent.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, Request, Response, StatusCode};
use test_common::grpc::{RawClient, RawStream};
use test_support::wait::soon;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::transport::Channel;

/// A message begins with a flag for compression, and its length in four bytes.
const PREFIX_BYTES: usize = 5;
/// The headers of the client that matter to the server.
const FORWARDED_HEADERS: [&str; 2] = ["token", "hasleader"];

/// How a call ends for the client without an answer of the server.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Break {
    /// The frame RST_STREAM.
    Reset(Reason),
    /// The connection is closed without notice.
    Disconnect,
    /// The connection is closed after a GOAWAY that counts this call as accepted.
    GoAway,
    /// The gRPC status of a proxy that has lost its server.
    Unavailable,
    /// The HTTP status of such a proxy. A response that has begun ends without a gRPC status instead.
    BadGateway,
}

/// The usual reset of a stream.
pub(crate) const RESET: Break = Break::Reset(Reason::INTERNAL_ERROR);

/// The ways to break a call that do not tell the client whether the server has got it.
pub(crate) const BREAKS: [Break; 7] = [
    RESET,
    Break::Reset(Reason::CANCEL),
    Break::Reset(Reason::NO_ERROR),
    Break::Disconnect,
    Break::GoAway,
    Break::Unavailable,
    Break::BadGateway,
];

/// A connection of the client.
#[derive(Clone)]
pub(super) struct Connection {
    pub(super) endpoint: usize,
    pub(super) number: usize,
    pub(super) closer: mpsc::UnboundedSender<Closing>,
}

pub(super) enum Closing {
    WithoutNotice,
    WithGoAway,
}

/// See the module documentation.
pub(crate) struct Call {
    pub(super) method: &'static str,
    connection: Connection,
    /// The first request, until it is passed on.
    first: Option<Bytes>,
    later: mpsc::UnboundedReceiver<Bytes>,
    respond: SendResponse<Bytes>,
    /// `None` until the headers of the response are sent. Like etcd, the proxy sends them with the first message.
    body: Option<SendStream<Bytes>>,
    server: RawClient,
    /// `None` until the first request is passed on.
    at_server: Option<RawStream>,
}

impl Call {
    /// Waits for the first request, so that the test can pass that on even after a reset. Returns `None` if the client
    /// leaves before.
    pub(super) async fn receive(
        request: Request<RecvStream>,
        respond: SendResponse<Bytes>,
        connection: Connection,
        server: Channel,
    ) -> Option<Call> {
        let (head, body) = request.into_parts();
        let method = head.uri.path().trim_start_matches('/').to_owned().leak();
        let mut server = RawClient::new(server);
        for key in FORWARDED_HEADERS {
            if let Some(value) = head.headers.get(key) {
                server = server.with_metadata(key, value.to_str().unwrap());
            }
        }
        let (sender, mut later) = mpsc::unbounded_channel();
        tokio::spawn(read_messages(body, sender));
        let first = Some(later.recv().await?);
        Some(Call {
            method,
            connection,
            first,
            later,
            respond,
            body: None,
            server,
            at_server: None,
        })
    }

    /// The index of the endpoint at which it has arrived.
    pub(crate) fn endpoint(&self) -> usize {
        self.connection.endpoint
    }

    /// A number that only calls on the same connection share.
    pub(crate) fn connection(&self) -> usize {
        self.connection.number
    }

    /// Waits for the client's next request, and passes it to the server.
    pub(crate) async fn pass_request(&mut self) {
        let request = match self.first.take() {
            Some(first) => first,
            None => soon("a request", self.later.recv()).await.expect("the stream is open"),
        };
        self.at_server().requests.send(request).await.unwrap();
    }

    /// Waits for the server's next response, and keeps it from the client.
    pub(crate) async fn take_response(&mut self) -> Bytes {
        let response = soon("a response", self.at_server().responses.recv()).await;
        response.expect("the stream is open").expect("the server accepts the request")
    }

    /// Lets the server execute the next request of a stream. Returns the response, which the client has not got.
    pub(crate) async fn apply_next(&mut self) -> Bytes {
        self.pass_request().await;
        self.take_response().await
    }

    /// Like [`Call::apply_next`], for a call with only one request. This also works after the call has ended for the
    /// client, as with a request that was delayed on its way.
    pub(crate) async fn apply(&mut self) -> Bytes {
        self.pass_request().await;
        self.end_requests();
        self.take_response().await
    }

    /// Sends a response to the client.
    pub(crate) fn deliver(&mut self, response: Bytes) {
        if self.body.is_none() {
            self.body = self.respond.send_response(grpc_response(), false).ok();
        }
        let mut framed = BytesMut::new();
        framed.put_u8(0);
        framed.put_u32(response.len().try_into().unwrap());
        framed.put(response);
        // Here and below, an error means that the client has left, which it may do at any time.
        if let Some(body) = &mut self.body {
            let _ = body.send_data(framed.freeze(), false);
        }
    }

    /// Ends the call for the client with this status.
    pub(crate) fn end(&mut self, status: Status) {
        if let Some(body) = &mut self.body {
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers).unwrap();
            let _ = body.send_trailers(trailers);
        } else {
            let mut response = grpc_response();
            status.add_header(response.headers_mut()).unwrap();
            let _ = self.respond.send_response(response, true);
        }
    }

    /// Ends the call for the client. The server does not learn of that.
    pub(crate) fn interrupt(&mut self, how: Break) {
        match how {
            Break::Reset(reason) => self.respond.send_reset(reason),
            Break::Disconnect => _ = self.connection.closer.send(Closing::WithoutNotice),
            Break::GoAway => _ = self.connection.closer.send(Closing::WithGoAway),
            Break::Unavailable => self.end(Status::unavailable("the proxy has lost its server")),
            Break::BadGateway => match &mut self.body {
                Some(body) => _ = body.send_data(Bytes::new(), true),
                None => {
                    let response = Response::builder().status(StatusCode::BAD_GATEWAY);
                    let _ = self.respond.send_response(response.body(()).unwrap(), true);
                }
            },
        }
    }

    /// Passes on all further messages in both directions.
    pub(crate) fn release(self) {
        tokio::spawn(self.relay());
    }

    async fn relay(mut self) {
        if self.first.is_some() {
            self.pass_request().await;
        }
        let mut has_requests = true;
        loop {
            let at_server = self.at_server.as_mut().expect("the first request was passed on");
            tokio::select! {
                request = self.later.recv(), if has_requests => match request {
                    // If the server has ended the call, its status follows.
                    Some(request) => _ = at_server.requests.send(request).await,
                    None => {
                        has_requests = false;
                        self.end_requests();
                    }
                },
                response = at_server.responses.recv() => match response {
                    Some(Ok(response)) => self.deliver(response),
                    Some(Err(status)) => return self.end(Status::new(status.code(), status.message())),
                    None => return self.end(Status::ok("")),
                },
            }
        }
    }

    fn at_server(&mut self) -> &mut RawStream {
        self.at_server.get_or_insert_with(|| self.server.open(self.method))
    }

    /// Tells the server that no request follows, by dropping the sender of the requests.
    fn end_requests(&mut self) {
        self.at_server().requests = mpsc::channel(1).0;
    }
}

fn grpc_response() -> Response<()> {
    Response::builder().header("content-type", "application/grpc").body(()).unwrap()
}

/// Splits the body of a request into its messages, until it ends or is reset.
async fn read_messages(mut body: RecvStream, messages: mpsc::UnboundedSender<Bytes>) {
    let mut buffer = BytesMut::new();
    while let Some(Ok(data)) = body.data().await {
        let _ = body.flow_control().release_capacity(data.len());
        buffer.put(data);
        while let Some(message) = split_message(&mut buffer) {
            if messages.send(message).is_err() {
                return;
            }
        }
    }
}

/// Takes the first message from the buffer, if it is complete.
fn split_message(buffer: &mut BytesMut) -> Option<Bytes> {
    let length = buffer.get(1..PREFIX_BYTES)?.get_u32() as usize;
    if buffer.len() < PREFIX_BYTES + length {
        return None;
    }
    buffer.advance(PREFIX_BYTES);
    Some(buffer.split_to(length).freeze())
}
