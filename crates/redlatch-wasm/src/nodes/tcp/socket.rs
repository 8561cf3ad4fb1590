//! One socket of a Worker.
//!
//! When an invocation ends, its futures are never dropped. So an idle socket has none, which would
//! leak with each request: JavaScript alone waits for its end, and closes it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

use js_sys::{Array, Object, Promise, Uint8Array};
use redlatch_core::embed::resp::{Frame, Parser};
use wasm_bindgen::prelude::*;
use wasm_bindgen_futures::JsFuture;

use crate::nodes::http::{failure, get, method, set};
use crate::nodes::timer::{clear_timeout, start_timer};

// The linker drops this import from a program that never connects.
#[wasm_bindgen(module = "cloudflare:sockets")]
extern "C" {
    #[wasm_bindgen(catch)]
    fn connect(address: &str, options: &Object) -> Result<JsValue, JsValue>;
}

#[wasm_bindgen]
extern "C" {
    type Stream;
    #[wasm_bindgen(method, js_name = getReader)]
    fn reader(this: &Stream) -> Reader;
    #[wasm_bindgen(method, js_name = getWriter)]
    fn writer(this: &Stream) -> Writer;

    type Reader;
    #[wasm_bindgen(method)]
    fn read(this: &Reader) -> Thenable;

    type Writer;
    #[wasm_bindgen(method)]
    fn write(this: &Writer, bytes: &Uint8Array) -> Thenable;

    /// A promise whose callbacks are functions of JavaScript.
    type Thenable;
    #[wasm_bindgen(method)]
    fn then(this: &Thenable, on_value: &JsValue, on_error: &JsValue);
}

pub(super) struct Socket {
    handle: JsValue,
    reader: Reader,
    writer: Writer,
    parser: RefCell<Parser>,
    frames: RefCell<VecDeque<Frame>>,
    /// A read that began while no reply was due, and the list into which its result goes.
    idle_read: RefCell<Option<(Thenable, Array)>>,
    close_timer: Cell<Option<JsValue>>,
}

impl Socket {
    /// Begins to connect to `HOST:PORT`.
    pub(super) fn connect(address: &str, needs_tls: bool) -> Result<Self, String> {
        let options = Object::new();
        set(&options, "secureTransport", &if needs_tls { "on" } else { "off" }.into());
        let handle = connect(address, &options).map_err(|error| failure(&error))?;

        Ok(Self {
            reader: get(&handle, "readable").unchecked_into::<Stream>().reader(),
            writer: get(&handle, "writable").unchecked_into::<Stream>().writer(),
            handle,
            parser: Parser::for_all_replies().into(),
            frames: RefCell::default(),
            idle_read: RefCell::default(),
            close_timer: Cell::default(),
        })
    }

    /// Waits for the handshakes of TCP and TLS.
    pub(super) async fn opened(&self) -> Result<(), String> {
        settled(get(&self.handle, "opened")).await.map(drop)
    }

    pub(super) fn write(&self, bytes: &[u8]) {
        // If a connection cannot be written to, reading fails too, and reports the error.
        let ignore = method(&Array::new(), "push");
        self.writer.write(&bytes.into()).then(&ignore, &ignore);
    }

    pub(super) async fn next_frame(&self) -> Result<Frame, String> {
        loop {
            if let Some(frame) = self.frames.borrow_mut().pop_front() {
                return Ok(frame);
            }

            let read = self.idle_read.take().map_or_else(|| self.reader.read(), |(read, _)| read);
            let chunk = get(&settled(read.into()).await?, "value");
            if chunk.is_undefined() {
                return Err("the server has closed the connection".into());
            }

            let bytes = chunk.unchecked_into::<Uint8Array>().to_vec();
            let mut parser = self.parser.borrow_mut();
            self.frames.borrow_mut().extend(bytes.into_iter().filter_map(|it| parser.push(it)));
        }
    }

    /// Notes that no reply is due.
    pub(super) fn rest(&self) {
        let results = Array::new();
        let note = method(&results, "push");
        let read = self.reader.read();
        read.then(&note, &note);
        self.idle_read.replace(Some((read, results)));
    }

    /// Whether it has ended, or has received something, while no reply was due.
    pub(super) fn is_spoilt(&self) -> bool {
        let Some((_, results)) = &*self.idle_read.borrow() else { return false };
        results.length() > 0 || !self.frames.borrow().is_empty()
    }

    pub(super) fn close_after(&self, delay: Duration) {
        self.stay_open();
        self.close_timer.set(Some(start_timer(&method(&self.handle, "close"), delay)));
    }

    pub(super) fn stay_open(&self) {
        if let Some(timer) = self.close_timer.take() {
            clear_timeout(&timer);
        }
    }
}

async fn settled(promise: JsValue) -> Result<JsValue, String> {
    JsFuture::from(promise.unchecked_into::<Promise>()).await.map_err(|error| failure(&error))
}
