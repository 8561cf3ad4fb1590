//! Converts values of redis-rs into those of the protocol.

use redlatch_core::wire::Value;

/// The longest array in an answer to our commands.
const MAX_ITEMS: usize = 5;

/// Turns an error anywhere in `value` into the result. redis-rs builds each array anew for that.
pub(crate) fn without_errors(value: redis::Value) -> redis::RedisResult<redis::Value> {
    let is_number = |item| matches!(item, &redis::Value::Int(_));
    let is_plain = matches!(&value, redis::Value::Array(items) if items.iter().all(is_number));
    if is_plain { Ok(value) } else { value.extract_error() }
}

/// Passes `value` to `read` in the form of the protocol.
pub(crate) fn with_value<T>(value: &redis::Value, read: impl FnOnce(&Value<'_>) -> T) -> T {
    let redis::Value::Array(items) = value else { return read(&scalar(value)) };
    let mut flat = [Value::Nil; MAX_ITEMS];
    match flat.get_mut(..items.len()) {
        Some(flat) => {
            for (slot, item) in flat.iter_mut().zip(items) {
                *slot = scalar(item);
            }
            read(&Value::Array(flat))
        }
        None => read(&UNEXPECTED),
    }
}

/// Stands for a value that no command of ours is answered with.
const UNEXPECTED: Value<'static> = Value::Error(b"");

#[expect(clippy::wildcard_enum_match_arm, reason = "all other kinds are unexpected")]
fn scalar(value: &redis::Value) -> Value<'_> {
    match value {
        redis::Value::Nil => Value::Nil,
        redis::Value::Int(int) => Value::Int(*int),
        redis::Value::BulkString(bytes) => Value::Bytes(bytes),
        redis::Value::SimpleString(text) => Value::Bytes(text.as_bytes()),
        redis::Value::Okay => Value::Bytes(b"OK"),
        redis::Value::Boolean(false) => Value::Nil,
        _ => UNEXPECTED,
    }
}
