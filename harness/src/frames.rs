//! Splits a stream of Redis's protocol (RESP) into frames. A frame is one whole command or reply.

use std::io;

use redlatch_node::internal::resp;
use tokio::io::{AsyncRead, AsyncReadExt};

/// The buffer space reserved for each read: enough for about a hundred lock commands.
const READ_BYTES: usize = 16 << 10;

pub(crate) struct Frames<R> {
    reader: R,
    /// Bytes that have been read, but not yet returned as a frame.
    buffer: Vec<u8>,
}

impl<R: AsyncRead + Unpin> Frames<R> {
    pub(crate) fn new(reader: R) -> Self {
        Self { reader, buffer: Vec::new() }
    }

    /// Returns the bytes of the next frame, or `None` at the end of the stream. Cancel safe.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        loop {
            // `resp::frame` advances only the temporary slice that it is given, so remove the frame
            // from `buffer` here.
            if let Some(frame) = resp::frame(&mut self.buffer.as_slice())? {
                let length = frame.len();
                return Ok(Some(self.buffer.drain(..length).collect()));
            }

            self.buffer.reserve(READ_BYTES);
            if self.reader.read_buf(&mut self.buffer).await? == 0 {
                return Ok(None);
            }
        }
    }
}
