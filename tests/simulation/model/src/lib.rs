//! The model of a node, for `../node.js`. Commands and replies pass through one buffer as text.

mod load;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use redlatch_node::internal::reservation;
use redlatch_node::{Node, Notified, Value};

thread_local! {
    static NODES: RefCell<BTreeMap<u32, Node>> = RefCell::default();
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Resizes the buffer to `len`, and returns its address.
#[unsafe(no_mangle)]
extern "C" fn buffer(len: usize) -> *mut u8 {
    BUFFER.with_borrow_mut(|buffer| {
        buffer.resize(len, 0);
        buffer.as_mut_ptr()
    })
}

/// Removes all nodes.
#[unsafe(no_mangle)]
extern "C" fn reset() {
    NODES.take();
}

/// Deletes all keys of a node.
#[unsafe(no_mangle)]
extern "C" fn flush(node: u32) {
    NODES.with_borrow_mut(|nodes| nodes.get_mut(&node).map(Node::flush));
}

/// Restarts a node with its data.
#[unsafe(no_mangle)]
extern "C" fn restart(node: u32, now_ms: f64, run_id: u32) {
    let restart = |node: &mut Node| node.restart_at(now_ms as u64, run_id.into(), Duration::ZERO);
    NODES.with_borrow_mut(|nodes| nodes.get_mut(&node).map(restart));
}

/// Runs a command, and returns the length of the output.
///
/// On entry, the buffer has the subscribed channels and then each argument, separated by zero
/// bytes. On return, it has the reply and then each notified waiter, in JSON.
#[unsafe(no_mangle)]
extern "C" fn execute(node: u32, now_ms: f64) -> usize {
    let input = BUFFER.take();
    let parts: Vec<_> = input.split(|byte| *byte == 0).collect();
    let Some((channels, args)) = parts.split_first() else { return 0 };
    let mut values = Vec::new();
    let reply = NODES.with_borrow_mut(|nodes| {
        let node = nodes.entry(node).or_insert_with(|| Node::new(u64::from(node) + 1));
        node.execute(now_ms as u64, args, &mut |nonce| {
            let digits = reservation(nonce).to_hex();
            if !channels.windows(16).any(|client| digits.starts_with(client)) {
                return Notified::NoListener;
            }
            values.push(Value::Bytes(digits[..32].into()));
            Notified::Delivered
        })
    });
    values.insert(0, reply);
    output(json(&Value::Array(values)))
}

/// Puts JSON into the buffer, and returns its length.
fn output(json: String) -> usize {
    let len = json.len();
    BUFFER.set(json.into_bytes());
    len
}

/// Formats a value as JSON. The strings are ASCII, for which a Rust literal is also valid JSON.
fn json(value: &Value) -> String {
    match value {
        Value::Nil => "null".to_owned(),
        Value::Int(int) => int.to_string(),
        Value::Status(text) => format!("{text:?}"),
        Value::Bytes(text) => format!("{:?}", String::from_utf8_lossy(text)),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(json).collect::<Vec<_>>().join(","))
        }
        Value::Error(text) => format!("{{\"error\":{text:?}}}"),
    }
}
