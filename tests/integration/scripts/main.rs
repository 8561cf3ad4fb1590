//! The scripts on a real server: how they fail, and behaviour that the node model does not cover.
//!
//! The test `node` shows that the scripts follow the protocol, by comparing them with the model.

mod acquire;
mod cluster;
mod custom_transport;
mod lists;
mod restart_guard;
mod shared;
mod texts;

use redis::{Connection, ConnectionLike, ErrorKind, RedisResult, ServerErrorKind};
use redlatch_core::internal::wire::{MARKER, QUARANTINE, encode_declare_fresh};
use redlatch_core::wire::{Answer, Dialect, Form, Keys, KeysError, Value, Wire};
use redlatch_core::{Fence, Op, Proposal, Reply, Token, Ttl};
use redlatch_tests::{Owner, RedisServer};
use std::time::Duration;

/// A ttl that outlives any test, in milliseconds.
const MINUTE: u64 = 60_000;
/// The lock key of most tests, and its fence key.
const KEY: &str = "job";
const FENCE: &str = "redlatch:fence:{job}";
const GUARD: Dialect = guarded(MINUTE);

const fn guarded(ttl_max_ms: u64) -> Dialect {
    let Ok(max_ttl) = Ttl::from_millis(ttl_max_ms) else { panic!("a legal ttl") };
    Dialect::Scripts { restart_guard: Some(max_ttl), fence_retention: Dialect::FENCE_RETENTION }
}

/// A server and a connection to it.
struct Node {
    server: RedisServer,
    connection: Connection,
}

impl Node {
    fn start() -> Self {
        Self::on(RedisServer::builder().without_scripts().start())
    }

    fn on(server: RedisServer) -> Self {
        let connection = connect(&server.url());
        Self { server, connection }
    }

    /// Sends `op` for [`KEY`].
    fn send_op(&mut self, op: Op) -> Reply {
        self.send_op_for(&[KEY], Dialect::SCRIPTS, op)
    }

    fn send_op_for(&mut self, names: &[&str], dialect: Dialect, op: Op) -> Reply {
        let mut args = encode(names, dialect, &op, Form::Sha1);
        let names = bytes(names);
        let wire = Wire::new(Keys::new(&names).expect("names"), dialect).expect("a wire");
        for form in [Form::Sha1, Form::Text] {
            if form == Form::Text {
                args = encode(&texts(&names), dialect, &op, form);
            }
            let answer = self.connection.req_command(&command(&args)).expect("an answer");
            match with_value(&answer, |value| wire.decode(&op, value)) {
                Answer::Reply(Reply::Unknown) => panic!("{op:?}: {answer:?}"),
                Answer::Reply(reply) => return reply,
                Answer::ScriptMissing => {}
            }
        }
        panic!("a script that was sent is missing");
    }

    /// Sends `op` for [`KEY`] with one argument changed, to provoke an error.
    fn provoke(&mut self, op: Op, change: (&[u8], &str)) -> redis::RedisError {
        let mut args = encode(&[KEY], Dialect::SCRIPTS, &op, Form::Text);
        let place = args.iter().position(|arg| arg == change.0).expect("the argument");
        args[place] = change.1.into();
        self.send(&args).expect_err("an error")
    }

    /// Sends `op` for [`KEY`], and expects an error.
    fn refuse(&mut self, dialect: Dialect, op: Op) -> redis::RedisError {
        self.send(&encode(&[KEY], dialect, &op, Form::Text)).expect_err("an error")
    }

    fn send(&mut self, args: &[Vec<u8>]) -> RedisResult<redis::Value> {
        self.connection.req_command(&command(args)).and_then(redis::Value::extract_error)
    }

    fn declare_fresh(&mut self) -> redis::Value {
        let mut buffer = [0; 32];
        let args = encode_declare_fresh(b"", Form::Text, &mut buffer).expect("room");
        let args: Vec<_> = args.as_slice().iter().map(|arg| arg.to_vec()).collect();
        self.send(&args).expect("an answer")
    }

    fn set(&self, key: &str, value: &str) {
        self.server.command(&["SET", key, value]);
    }

    fn number(&self, key: &str) -> Option<String> {
        self.server.query(&["GET", key])
    }

    /// Returns the key's expiry in milliseconds since 1970: −1 for no expiry, −2 for no key.
    fn expires_at(&self, key: &str) -> i64 {
        self.server.query(&["PEXPIRETIME", key])
    }

    fn run_id(&self) -> String {
        let info: String = self.server.query(&["INFO", "server"]);
        let run_id = info.lines().find_map(|line| line.strip_prefix("run_id:"));
        run_id.expect("a run_id").to_owned()
    }
}

fn connect(url: &str) -> Connection {
    let client = redis::Client::open(url).expect("a URL");
    client.get_connection_with_timeout(redlatch_tests::PATIENCE).expect("a connection")
}

fn encode(names: &[&str], dialect: Dialect, op: &Op, form: Form) -> Vec<Vec<u8>> {
    let names = bytes(names);
    let wire = Wire::new(Keys::new(&names).expect("names"), dialect).expect("a wire");
    let mut buffer = vec![0; wire.buffer_len()];
    let args = wire.encode(op, form, &mut buffer).expect("room");
    args.as_slice().iter().map(|arg| arg.to_vec()).collect()
}

fn command(args: &[Vec<u8>]) -> redis::Cmd {
    let mut command = redis::Cmd::new();
    command.arg(args);
    command
}

fn bytes<'a>(names: &[&'a str]) -> Vec<&'a [u8]> {
    names.iter().map(|name| name.as_bytes()).collect()
}

fn texts<'a>(names: &[&'a [u8]]) -> Vec<&'a str> {
    names.iter().map(|name| str::from_utf8(name).expect("text")).collect()
}

/// Converts a redis-rs reply to the protocol's borrowed `Value`, and passes it to `read`.
fn with_value<T>(answer: &redis::Value, read: impl FnOnce(&Value<'_>) -> T) -> T {
    if let redis::Value::Array(items) = answer {
        let items: Vec<_> = items.iter().map(scalar).collect();
        return read(&Value::Array(&items));
    }
    if let redis::Value::ServerError(error) = answer {
        return read(&Value::Error(error.code().as_bytes()));
    }
    read(&scalar(answer))
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the enum of redis-rs is open")]
fn scalar(value: &redis::Value) -> Value<'_> {
    match value {
        redis::Value::Nil => Value::Nil,
        redis::Value::Int(int) => Value::Int(*int),
        redis::Value::BulkString(bytes) => Value::Bytes(bytes),
        redis::Value::Okay => Value::Bytes(b"OK"),
        _ => panic!("no answer to a script: {value:?}"),
    }
}

fn token(nonce: u8, attempt: u32) -> Token {
    Token::new([nonce; 16], attempt)
}

fn ttl(millis: u64) -> Ttl {
    Ttl::from_millis(millis).expect("a legal ttl")
}

/// Returns a fenced acquire whose proposal is so old that the node uses its own time.
fn acquire(token: Token, ttl_ms: u64) -> Op {
    let proposal = Proposal::from_unix_micros(1).expect("a proposal");
    Op::Acquire { token, ttl: ttl(ttl_ms), proposal: Some(proposal) }
}

fn acquire_unfenced(token: Token) -> Op {
    Op::Acquire { token, ttl: ttl(MINUTE), proposal: None }
}

fn extend(token: Token) -> Op {
    Op::Extend { token, ttl: ttl(MINUTE) }
}

fn release(token: Token) -> Op {
    Op::Release { token, position: None }
}

const APPLIED: Reply = Reply::Accepted { fence: None };

#[track_caller]
fn assert_granted(reply: Reply) {
    assert!(matches!(reply, Reply::Accepted { fence: Some(_) }), "{reply:?}");
}
