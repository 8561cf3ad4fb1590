//! One socket of a Worker.
//!
//! No Rust future waits on an idle socket. When Cloudflare ends an invocation, its futures are
//! never dropped (see `invocation.rs`), so each request would leak such a future. Instead,
//! JavaScript callbacks watch for the end of the connection, and close the socket.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

use js_sys::{Array, Function, Object, Promise, Reflect, Uint8Array};
use redlatch_core::internal::resp::{Frame, Parser};
use wasm_bindgen::prelude::*;
use wasm_bindgen_futures::JsFuture;

use crate::nodes::http::{failure, get, method, set};
use crate::nodes::timer::{clear_timeout, start_timer};

const NO_SOCKET: &str = "`connect` of the binding has returned no socket";

// The linker drops this import from a program that never connects.
#[wasm_bindgen(module = "cloudflare:sockets")]
extern "C" {
    #[wasm_bindgen(catch)]
    fn connect(address: &str, options: &Object) -> Result<JsValue, JsValue>;
}

#[wasm_bindgen]
extern "C" {
    type Stream;
    #[wasm_bindgen(method, catch, js_name = getReader)]
    fn reader(this: &Stream) -> Result<Reader, JsValue>;
    #[wasm_bindgen(method, catch, js_name = getWriter)]
    fn writer(this: &Stream) -> Result<Writer, JsValue>;

    type Reader;
    #[wasm_bindgen(method, catch)]
    fn read(this: &Reader) -> Result<Thenable, JsValue>;
    #[wasm_bindgen(method, getter)]
    fn closed(this: &Reader) -> Thenable;

    type Writer;
    #[wasm_bindgen(method, catch)]
    fn write(this: &Writer, bytes: &Uint8Array) -> Result<Thenable, JsValue>;

    /// A promise whose callbacks are JavaScript functions.
    type Thenable;
    #[wasm_bindgen(method)]
    fn then(this: &Thenable, on_value: &JsValue, on_error: &JsValue) -> Thenable;
}

pub(super) struct Socket {
    /// Until the socket is open, this may be a promise for the socket.
    handle: RefCell<JsValue>,
    streams: OnceCell<(Reader, Writer)>,
    parser: RefCell<Parser>,
    frames: RefCell<VecDeque<Frame>>,
    /// A read that began while no reply was pending, and the array that receives its result.
    idle_read: RefCell<Option<(Thenable, Array)>>,
    close_timer: Cell<Option<JsValue>>,
}

impl Socket {
    /// Begins to connect to `HOST:PORT`.
    pub(super) fn connect(
        address: &str,
        needs_tls: bool,
        binding: Option<&JsValue>,
    ) -> Result<Self, String> {
        let handle = if let Some(binding) = binding {
            let connect = get(binding, "connect").unchecked_into::<Function>();
            // Call `connect` with `Reflect::apply`. On an RPC stub of workerd 1.20260426, any name
            // is a remote method (`JSG_WILDCARD_PROPERTY` in `api/worker-rpc.h`). So
            // `connect.call(…)` would ask the remote object for `call`.
            Reflect::apply(&connect, binding, &Array::of1(&address.into()))
        } else {
            let options = Object::new();
            set(&options, "secureTransport", &if needs_tls { "on" } else { "off" }.into());
            // Without `allowHalfOpen`, workerd 1.20260426 leaks each socket, even a closed one. The
            // workerd release of 2026-12-29 has no such leak. With the option, EOF does not close
            // the socket, so `opened` arranges that.
            set(&options, "allowHalfOpen", &true.into());
            connect(address, &options)
        };

        Ok(Self {
            handle: handle.map_err(|error| failure(&error))?.into(),
            streams: OnceCell::new(),
            parser: Parser::for_all_replies().into(),
            frames: RefCell::default(),
            idle_read: RefCell::default(),
            close_timer: Cell::default(),
        })
    }

    /// Waits for the TCP and TLS handshakes.
    pub(super) async fn opened(&self) -> Result<(), String> {
        let handle = self.handle.take();
        let handle = settled(handle).await?;

        let stream = |name| get(&handle, name).unchecked_into::<Stream>();
        let (readable, writable) = (stream("readable"), stream("writable"));
        if !readable.is_object() {
            return Err(NO_SOCKET.into());
        }

        let streams = readable.reader().ok().zip(writable.writer().ok()).ok_or(NO_SOCKET)?;
        let (reader, _) = self.streams.get_or_init(|| streams);
        if get(&handle, "close").is_function() {
            let ignore = method(&Array::new(), "push");
            reader.closed().then(&method(&handle, "close"), &ignore).then(&ignore, &ignore);
        }
        self.handle.replace(handle.clone());
        settled(get(&handle, "opened")).await.map(drop)
    }

    pub(super) fn write(&self, bytes: &[u8]) {
        let Some((_, writer)) = self.streams.get() else { return };

        // Ignore the result of the write: if writing fails, reading fails too, and reports the
        // error. Pushing to a throwaway array serves as a no-op callback that needs no Rust
        // closure.
        let ignore = method(&Array::new(), "push");
        if let Ok(written) = writer.write(&bytes.into()) {
            written.then(&ignore, &ignore);
        }
    }

    pub(super) async fn next_frame(&self) -> Result<Frame, String> {
        let (reader, _) = self.streams.get().ok_or(NO_SOCKET)?;
        loop {
            if let Some(frame) = self.frames.borrow_mut().pop_front() {
                return Ok(frame);
            }

            let read = self.idle_read.take().map_or_else(|| reader.read(), |(read, _)| Ok(read));
            let read = read.map_err(|error| failure(&error))?;
            let chunk = get(&settled(read.into()).await?, "value");
            if chunk.is_undefined() {
                return Err("the server has closed the connection".into());
            }

            let bytes = chunk.unchecked_into::<Uint8Array>().to_vec();
            let mut parser = self.parser.borrow_mut();
            self.frames.borrow_mut().extend(bytes.into_iter().filter_map(|it| parser.push(it)));
        }
    }

    /// Starts a background read while no reply is pending, so that [`Self::is_stale`] can tell if
    /// the server closes the connection or sends unexpected data.
    pub(super) fn rest(&self) {
        let Some((reader, _)) = self.streams.get() else { return };

        let results = Array::new();
        let note = method(&results, "push");
        let Ok(read) = reader.read() else { return };
        read.then(&note, &note);
        self.idle_read.replace(Some((read, results)));
    }

    /// Returns `true` if the socket has closed or received data while it was idle.
    pub(super) fn is_stale(&self) -> bool {
        let Some((_, results)) = &*self.idle_read.borrow() else { return false };
        results.length() > 0 || !self.frames.borrow().is_empty()
    }

    pub(super) fn close_after(&self, delay: Duration) {
        self.stay_open();
        let handle = self.handle.borrow();
        if self.streams.get().is_some() && get(&handle, "close").is_function() {
            self.close_timer.set(Some(start_timer(&method(&handle, "close"), delay)));
        }
    }

    pub(super) fn stay_open(&self) {
        if let Some(timer) = self.close_timer.take() {
            clear_timeout(&timer);
        }
    }
}

async fn settled(promise: JsValue) -> Result<JsValue, String> {
    JsFuture::from(Promise::resolve(&promise)).await.map_err(|error| failure(&error))
}
