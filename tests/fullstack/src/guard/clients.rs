//! The guard's client connections.

use std::sync::Arc;

use muster_guard::protocol::codec::{FrameDecoder, encode_frame};
use muster_guard::protocol::{ClientRole, GuardFrame, Request, RequestFrame};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::network::SimStream;

/// The capacity of a client's queue of outgoing frames.
const UNSENT_MAX: usize = 1024;

/// Identifies a request and its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Asked {
    pub(super) client: u64,
    pub(super) request: u64,
}

/// A message from a client connection.
pub(super) enum ClientEvent {
    Request(Asked, Box<Request>),
    Gone(u64),
}

/// One connection.
pub(super) struct Client {
    pub(super) role: Option<ClientRole>,
    pub(super) wants_events: bool,
    frames: mpsc::Sender<Vec<u8>>,
    _tasks: Arc<[AbortOnDropHandle<()>; 2]>,
}

impl Client {
    pub(super) fn new(number: u64, stream: SimStream, events: mpsc::Sender<ClientEvent>) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        let (frames, unsent) = mpsc::channel(UNSENT_MAX);
        let reading = tokio::spawn(read(number, reader, events));
        let writing = tokio::spawn(write(writer, unsent));
        let tasks = Arc::new([AbortOnDropHandle::new(reading), AbortOnDropHandle::new(writing)]);
        Self { role: None, wants_events: false, frames, _tasks: tasks }
    }

    pub(super) fn is_agent(&self) -> bool {
        self.role == Some(ClientRole::Agent)
    }

    /// Drops the frame if the client's queue is full, which leaves that connection unusable.
    pub(super) fn send(&self, frame: &GuardFrame) {
        let bytes = encode_frame(frame).expect("a guard's frames are small");
        drop(self.frames.try_send(bytes));
    }
}

async fn read(number: u64, mut stream: ReadHalf<SimStream>, events: mpsc::Sender<ClientEvent>) {
    let mut decoder = FrameDecoder::new();
    let mut bytes = [0; 4096];
    'connection: loop {
        match stream.read(&mut bytes).await {
            Ok(0) | Err(_) => break,
            Ok(count) => decoder.push(&bytes[..count]),
        }
        loop {
            match decoder.next::<RequestFrame>() {
                Ok(Some(frame)) => {
                    let asked = Asked { client: number, request: frame.id };
                    if events.send(ClientEvent::Request(asked, Box::new(frame.request))).await.is_err() {
                        break 'connection;
                    }
                }
                Ok(None) => break,
                Err(_) => break 'connection,
            }
        }
    }
    // The receiver is dropped only together with this runtime.
    drop(events.send(ClientEvent::Gone(number)).await);
}

async fn write(mut stream: WriteHalf<SimStream>, mut unsent: mpsc::Receiver<Vec<u8>>) {
    while let Some(frame) = unsent.recv().await {
        if stream.write_all(&frame).await.is_err() {
            return;
        }
    }
}
