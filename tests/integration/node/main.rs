//! A differential test of `redlatch_node::Node` against real servers: both get the same random
//! commands, and every reply must be equal.
//!
//! Keys expire by the server's clock, so the model is given the millisecond in which the server ran
//! each command. The test reads the server's time before and after the command. If the two readings
//! fall in different milliseconds, the time is ambiguous, and the sequence ends there.

mod lua54;

use std::path::Path;
use std::time::{Duration, SystemTime};

use fastrand::Rng;
use redis::{Connection, ConnectionLike, PubSub};
use redlatch_core::internal::Waiting;
use redlatch_core::internal::wire::batch::Kind;
use redlatch_core::internal::wire::{BATCH, MARKER, encode_declare_fresh};
use redlatch_core::wire::{Compare, Dialect, Form, Keys, Wire, WireError, all_scripts};
use redlatch_core::{Fence, Op, Pattern, Proposal, QueuePosition, Token, Ttl};
use redlatch_node::internal::Command;
use redlatch_node::{Node, Notified, Notify, Value};
use redlatch_tests::{PATIENCE, RedisServer};

/// The number of replies to compare on each server.
const REPLIES: usize = 8_000;
/// The number of commands in a sequence.
const COMMANDS: usize = 80;
/// The maximum number of sequences. Needing more means that the machine is too slow to compare.
const MAX_SEQUENCES: u64 = 10_000;
/// The longest ttl of clients with a restart guard.
const GUARD_MS: u64 = 12;

/// The id of the subscribed client, which fills the first half of its nonces.
const SUBSCRIBED: u8 = 0x11;
const CHANNEL: &str = "redlatch:notify:1111111111111111";

/// Names that can be locked together. The first and the last have a fence key in common, and the
/// last has no queue.
const NAMES: [&[u8]; 3] = [b"a", b"{a}b", b"{a}"];
/// A name that can have neither a fence nor a queue.
const BARE: &[u8] = b"a}b";

/// An event in a node's random sequence.
#[derive(Debug)]
enum Step {
    Command(Vec<Vec<u8>>),
    Evict(&'static [u8]),
    Flush,
    /// The node comes back with its data and another `run_id`.
    Restart,
    /// Lets keys expire.
    Pause(Duration),
}

fn draw_step(rng: &mut Rng) -> Step {
    match rng.u32(..1_000) {
        0..=9 => Step::Evict(NAMES[rng.usize(..NAMES.len())]),
        10..=12 => Step::Flush,
        13..=22 => Step::Restart,
        23..=52 => Step::Pause(Duration::from_millis(rng.u64(1..15))),
        // A reservation ends after 200 ms.
        53 | 54 => Step::Pause(Duration::from_millis(200)),
        55..=139 => Step::Command(draw_batch(rng)),
        140.. => loop {
            // Not every operation can be sent in every dialect and for every name.
            if let Ok(args) = draw_command(rng) {
                return Step::Command(args);
            }
        },
    }
}

/// Draws a batch of up to five commands.
fn draw_batch(rng: &mut Rng) -> Vec<Vec<u8>> {
    let (mut keys, mut letters, mut args, len) =
        (Vec::new(), Vec::new(), Vec::new(), rng.usize(1..6));
    while letters.len() < len {
        let command = draw_command(rng).unwrap_or_default();
        let command: Vec<_> = command.iter().map(Vec::as_slice).collect();
        if let Some(kind) = Kind::of(&command) {
            letters.push(kind.letter);
            keys.extend(kind.keys_of(&command).map(Vec::from));
            args.extend(kind.args_of(&command).map(Vec::from));
        }
    }
    [words(&["EVALSHA", BATCH.sha1, &keys.len().to_string()]), keys, vec![letters], args].concat()
}

fn draw_command(rng: &mut Rng) -> Result<Vec<Vec<u8>>, WireError> {
    let form = if rng.bool() { Form::Sha1 } else { Form::Text };
    let names = match rng.u8(..11) {
        0..=4 => &NAMES[..1],
        5..=6 => &NAMES[1..2],
        7 => &NAMES[..2],
        8 => &NAMES,
        9 => &[BARE],
        // Together they have no queues.
        10.. => &NAMES[1..],
    };
    let guard = Ttl::from_millis(GUARD_MS).ok().filter(|_| rng.u8(..4) == 0);
    let dialect = match rng.u8(..5) {
        0 => Dialect::Plain { compare: Compare::Script },
        1.. => Dialect::Scripts { restart_guard: guard, fence_retention: Dialect::FENCE_RETENTION },
    };
    let wire = Wire::new(Keys::new(names)?, dialect)?;
    let wire = if rng.bool() { wire.with_hints() } else { wire };
    let mut buffer = [0; 1024];
    let args = match rng.u8(..40) {
        0 => encode_declare_fresh(b"", form, &mut buffer)?,
        1..=5 => wire.encode_look(true, &mut buffer)?,
        6 => {
            let writer = Pattern::Nonce(draw_op(rng).token().nonce());
            let old = [writer, writer, writer, Pattern::AnyToken, Pattern::AnyText][rng.usize(..5)];
            let token = Token::revoking(draw_op(rng).token().nonce());
            wire.encode(&Op::Replace { token, old }, form, &mut buffer)?
        }
        7 => {
            let ttl = Ttl::from_millis(rng.u64(1..15)).expect("a legal ttl");
            let op = Op::Mark { token: draw_op(rng).token(), ttl, is_fill: rng.u8(..4) == 0 };
            wire.encode(&op, form, &mut buffer)?
        }
        8.. => wire.encode(&draw_op(rng), form, &mut buffer)?,
    };
    Ok(args.as_slice().iter().map(|arg| arg.to_vec()).collect())
}

fn draw_op(rng: &mut Rng) -> Op {
    let client = [SUBSCRIBED, SUBSCRIBED, 0xAB][rng.usize(..3)];
    let mut nonce = [client; 16];
    nonce[15] = rng.u8(..5);
    let token = Token::new(nonce, rng.u32(1..4));
    let token = if nonce[15] > 2 { token.shared() } else { token };
    let millis = if rng.bool() { rng.u64(1..10) } else { [15, 60_000][rng.usize(..2)] };
    let ttl = Ttl::from_millis(millis).expect("a legal ttl");
    // Offsets of nearly correct clocks, of wrong clocks, and of the boundary between the two.
    let micros = now_micros();
    let off = [rng.u64(..5), rng.u64(..100_000), 249_500 + rng.u64(..1_000), 3_600_000_000];
    let off = off[rng.usize(..off.len())];
    let number = if rng.bool() { micros + off } else { micros - off };
    let proposal = Proposal::from_unix_micros(number).ok().filter(|_| rng.bool());
    match rng.u8(..13) {
        0 if proposal.is_none() && !token.is_shared() => Op::Repair { token, ttl },
        0..=4 => Op::Acquire { token, ttl, proposal },
        5 => Op::Seal { token, fence: Fence::new(number).expect("a fence") },
        6 => Op::Extend { token, ttl },
        7.. => {
            let since = [micros / 1_000 + rng.u64(..5), number / 1_000][rng.usize(..2)];
            let position = QueuePosition::since_millis(since);
            let millis = [rng.u16(1..15), 6_000][rng.usize(..2)];
            let position = match rng.u8(..12) {
                0..=2 => None,
                3 => Some(position),
                4 | 5 if client == SUBSCRIBED => Some(position.of(Waiting::Listens(millis))),
                4..=7 => Some(position.of(Waiting::Polls(millis))),
                8 | 9 => return Op::Peek { token, position },
                10 => Some(position.of(Waiting::Outside(millis))),
                11.. => Some(position.of(Waiting::Leaves)),
            };
            Op::Release { token, position }
        }
    }
}

/// Returns the client that joins a queue as a listener with this command, if there is one.
fn listener_of(args: &[Vec<u8>]) -> Option<u8> {
    let args: Vec<_> = args.iter().map(Vec::as_slice).collect();
    let Ok(Command::Op { op: Op::Release { token, position }, .. }) = Command::parse(&args) else {
        return None;
    };
    matches!(position?.waiting(), Some(Waiting::Listens(_))).then_some(token.nonce()[0])
}

/// Subscribes to the channel of `client` until the result is dropped.
///
/// The model trusts a listener's claim to be subscribed. So each listener is subscribed while it
/// joins, and all but `SUBSCRIBED` are gone afterwards.
fn subscribe(guest: &mut Server, client: u8) -> PubSub<'_> {
    let mut subscription = guest.connection.as_pubsub();
    let channel = format!("redlatch:notify:{}", format!("{client:02x}").repeat(8));
    subscription.subscribe(channel).expect("a subscription");
    subscription
}

/// Returns this machine's wall clock time, which is also the servers' time.
fn now_micros() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after 1970");
    u64::try_from(now.as_micros()).expect("before the year 500,000")
}

/// A connection to a real server.
struct Server {
    connection: Connection,
}

impl Server {
    fn connect(server: &RedisServer) -> Self {
        let client = redis::Client::open(server.url()).expect("a URL");
        let connection = client.get_connection_with_timeout(PATIENCE).expect("a connection");
        Self { connection }
    }

    fn send<const N: usize>(&mut self, commands: [&[Vec<u8>]; N]) -> [redis::Value; N] {
        let mut pipeline = redis::pipe();
        for command in commands {
            pipeline.add_command(redis::Cmd::new().arg(command).clone());
        }
        let packed = pipeline.get_packed_pipeline();
        let values = self.connection.req_packed_commands(&packed, 0, N).expect("a connection");
        values.try_into().expect("one reply for each command")
    }

    fn text(&mut self, command: &[&str]) -> redis::Value {
        let [value] = self.send([&words(command)]);
        value.extract_error().expect("no error")
    }

    fn time_us(&mut self) -> u64 {
        micros(self.text(&["TIME"]))
    }

    /// Runs a command. Returns its reply and the millisecond of the server's clock in which it ran,
    /// if that is certain.
    fn run(&mut self, command: &[Vec<u8>]) -> (Value, Option<u64>) {
        // Early in a millisecond the command is likely to end in the same one.
        let before = loop {
            let now = self.time_us();
            if now % 1_000 < 500 {
                break now / 1_000;
            }
        };
        let [reply, after] = self.send([command, &words(&["TIME"])]);
        (convert(reply), Some(before).filter(|before| *before == micros(after) / 1_000))
    }
}

fn words(words: &[&str]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

fn micros(time: redis::Value) -> u64 {
    let (seconds, micros): (u64, u64) = redis::from_redis_value(time).expect("a time");
    seconds * 1_000_000 + micros
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the enum of redis-rs is open")]
fn convert(value: redis::Value) -> Value {
    match value {
        redis::Value::Nil => Value::Nil,
        redis::Value::Okay => Value::Status("OK"),
        redis::Value::Int(int) => Value::Int(int),
        redis::Value::BulkString(bytes) => Value::Bytes(bytes),
        redis::Value::Array(items) => Value::Array(items.into_iter().map(convert).collect()),
        redis::Value::ServerError(error) => {
            Value::Error(format!("{} {}", error.code(), error.details().unwrap_or_default()))
        }
        other => panic!("no reply to a command of ours: {other:?}"),
    }
}

/// Counts of the compared cases, which show whether a run exercised each of them.
#[derive(Debug, Default)]
struct Coverage {
    replies: usize,
    grants: usize,
    refusals: usize,
    /// Fences that came from the node's time instead of the client's.
    corrections: usize,
    quarantines: usize,
    notifications: usize,
    /// Pollers whose turn it was, and pollers that had other waiters ahead of them.
    turns: usize,
    waits: usize,
    /// Inspections in the last millisecond of a key.
    edges: usize,
    /// Commands in batches, by their reply codes.
    batched: [usize; 4],
    batched_refusals: usize,
}

impl Coverage {
    fn count(&mut self, reply: &Value) {
        self.replies += 1;
        if let Value::Array(items) = reply {
            match items.as_slice() {
                [Value::Int(1), Value::Int(_)] => self.grants += 1,
                [Value::Int(1), Value::Int(-1), _] => self.turns += 1,
                [Value::Int(1), Value::Int(1..100), _] => self.waits += 1,
                [Value::Int(1), Value::Int(100..), Value::Int(1_000_000..)] => {
                    self.corrections += 1
                }
                [Value::Int(0), Value::Int(1..), Value::Int(_), Value::Int(_)] => {
                    self.refusals += 1
                }
                [Value::Int(2), Value::Int(_)] => self.quarantines += 1,
                [Value::Bytes(_), Value::Int(0), Value::Int(_)] => self.edges += 1,
                _ => {}
            }
        }
    }

    fn count_batch(&mut self, reply: &Value) {
        let Value::Array(answers) = reply else { panic!("{reply:?}") };
        for answer in answers {
            if let Value::Int(answer) = answer {
                self.batched[*answer as usize] += 1;
            } else {
                self.batched_refusals += 1;
            }
        }
    }

    fn is_enough(&self) -> bool {
        let Self {
            replies, grants, refusals, corrections, quarantines, notifications, edges, ..
        } = *self;
        let counts = [
            grants,
            refusals,
            corrections,
            quarantines,
            notifications,
            edges,
            self.turns,
            self.waits,
            self.batched[0],
            self.batched[1],
            self.batched[3],
            self.batched_refusals,
        ];
        let rarest = counts.into_iter().min();
        replies >= REPLIES && rarest >= Some(10)
    }
}

/// The model's `execute` function, or a variant with a planted bug.
type Execute = fn(&mut Node, u64, &[&[u8]], Notify<'_>) -> Value;

fn run_sequence(
    seed: u64,
    execute: Execute,
    [server, guest]: &mut [Server; 2],
    messages: &mut PubSub<'_>,
    coverage: &mut Coverage,
) {
    server.text(&["FLUSHALL"]);
    let mut run_id = 1;
    let mut node = Node::new(run_id);
    let mut notified = Vec::new();
    let mut rng = Rng::with_seed(seed);
    let mut steps = Vec::new();
    let mut is_complete = true;
    for _ in 0..COMMANDS {
        let step = draw_step(&mut rng);
        match &step {
            Step::Command(args) => {
                let listener = listener_of(args);
                let _subscription = listener.map(|client| subscribe(guest, client));
                let (expected, now) = server.run(args);
                let Some(now) = now else {
                    is_complete = false;
                    break;
                };
                let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
                let reply = execute(&mut node, now, &args, &mut |nonce| {
                    if nonce[0] == SUBSCRIBED {
                        notified.push(
                            redlatch_node::internal::reservation(nonce).to_hex()[..32].to_vec(),
                        );
                    } else if Some(nonce[0]) != listener {
                        return Notified::NoListener;
                    }
                    Notified::Delivered
                });
                if reply != expected {
                    let before: Vec<String> = steps.iter().map(show).collect();
                    panic!(
                        "seed {seed}: {}\n  server: {expected:?}\n  model:  {reply:?}\n{}",
                        show(&step),
                        before.join("\n")
                    );
                }
                if args[1] == BATCH.sha1.as_bytes() {
                    coverage.count_batch(&reply);
                } else {
                    coverage.count(&reply);
                }
            }
            Step::Evict(name) => {
                server.text(&["DEL", str::from_utf8(name).expect("text")]);
                node.set_key(name, None);
            }
            Step::Flush => {
                server.text(&["FLUSHALL"]);
                node.flush();
            }
            Step::Restart => {
                // As if this process had loaded another process's data.
                let marker = str::from_utf8(MARKER).expect("text");
                server.text(&["SET", marker, "another", "XX"]);
                run_id += 1;
                node.restart(run_id);
            }
            Step::Pause(duration) => std::thread::sleep(*duration),
        }
        steps.push(step);
    }
    server.text(&["PUBLISH", CHANNEL, "end"]);
    let mut heard = Vec::new();
    loop {
        let message = messages.get_message().expect("a message").get_payload_bytes().to_vec();
        if message == b"end" {
            break;
        }
        heard.push(message);
    }
    if is_complete {
        assert_eq!(heard, notified, "seed {seed}: other waiters were notified");
        coverage.notifications += heard.len();
    }
}

fn show(step: &Step) -> String {
    let Step::Command(args) = step else { return format!("  {step:?}") };
    let name = |arg: &[u8]| {
        let script = all_scripts()
            .find(|script| [script.sha1, script.text].iter().any(|form| form.as_bytes() == arg));
        script.map_or_else(|| arg.escape_ascii().to_string(), |script| script.sha1.to_owned())
    };
    let args: Vec<String> = args.iter().map(|arg| name(arg)).collect();
    format!("  {}", args.join(" "))
}

fn compare(process: &RedisServer, execute: Execute) {
    let mut server = Server::connect(process);
    for script in all_scripts() {
        server.text(&["SCRIPT", "LOAD", script.text]);
    }
    // New servers may delete a key in the background during its last millisecond, in which a client
    // can still read it.
    server.text(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"]);
    let mut subscriber = Server::connect(process);
    let mut messages = subscriber.connection.as_pubsub();
    messages.subscribe(CHANNEL).expect("a subscription");
    let mut servers = [server, Server::connect(process)];
    let mut coverage = Coverage::default();
    for seed in 0..MAX_SEQUENCES {
        run_sequence(seed, execute, &mut servers, &mut messages, &mut coverage);
        if coverage.is_enough() {
            println!("seeds 0 to {seed}: {coverage:?}");
            return;
        }
    }
    panic!("{MAX_SEQUENCES} sequences compared too little: {coverage:?}");
}

/// Starts a server that `just setup` has installed.
fn installed(name: &str) -> RedisServer {
    let path = format!("target/servers/{name}/{name}-server");
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(&path);
    assert!(program.exists(), "{path} is missing; run `just setup`");
    RedisServer::builder().program(program).start()
}

#[test]
fn the_model_answers_as_the_redis_of_this_system() {
    compare(&RedisServer::start(), Node::execute);
}

#[test]
#[ignore = "needs Redis 8"]
fn the_model_answers_as_redis_8() {
    compare(&installed("redis"), Node::execute);
}

#[test]
#[ignore = "needs Valkey"]
fn the_model_answers_as_valkey_9() {
    compare(&installed("valkey"), Node::execute);
}

#[test]
#[should_panic(expected = "seed ")]
fn a_model_that_rounds_its_clock_is_found() {
    compare(&RedisServer::start(), |node, now, args, notify| {
        node.execute(now - now % 2, args, notify)
    });
}
