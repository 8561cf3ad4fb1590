//! Runs the scripts in Lua 5.4, which Dragonfly uses. Their commands go to a real Redis.

use std::io::Write as _;
use std::process::{Child, Command, Stdio};

use redlatch_core::wire::all_scripts;
use redlatch_node::Value;
use redlatch_tests::{RedisServer, in_virtual_time};

use crate::{COMMANDS, Rng, Server, Step, convert, draw_step, listener_of, show, subscribe};

#[test]
#[ignore = "needs Lua 5.4"]
fn the_scripts_answer_in_lua_5_4_as_in_redis() {
    compare(str::to_owned);
}

#[test]
#[should_panic(expected = "seed ")]
#[ignore = "needs Lua 5.4"]
fn a_script_that_answers_a_quotient_is_found() {
    compare(|text| text.replace("math.floor(#", "(#"));
}

fn compare(change: fn(&str) -> String) {
    // The clocks of both servers are equal, and advance only during pauses.
    in_virtual_time(async {
        let processes = [RedisServer::start(), RedisServer::start()];
        let [mut redis, store] = processes.each_ref().map(Server::connect);
        let mut guests = processes.each_ref().map(Server::connect);
        let mut lua = Lua::start(store, change);
        for script in all_scripts() {
            redis.text(&["SCRIPT", "LOAD", script.text]);
        }
        for seed in 0..60 {
            for server in [&mut redis, &mut lua.store] {
                server.text(&["DEBUG", "SET-ACTIVE-EXPIRE", "0"]);
                server.text(&["FLUSHALL"]);
            }
            let mut rng = Rng::with_seed(seed);
            for step in (0..COMMANDS).map(|_| draw_step(&mut rng)) {
                match &step {
                    Step::Command(args) => {
                        let _subscriptions = listener_of(args)
                            .map(|client| guests.each_mut().map(|it| subscribe(it, client)));
                        let [expected] = redis.send([args]).map(convert);
                        assert_eq!(lua.run(args), expected, "seed {seed}: {}", show(&step));
                    }
                    Step::Pause(time) => tokio::time::sleep(*time).await,
                    Step::Evict(_) | Step::Flush | Step::Restart => {}
                }
            }
        }
    });
}

struct Lua {
    /// The interpreter, which exits when its stdin closes.
    process: Child,
    parser: redis::Parser,
    store: Server,
    change: fn(&str) -> String,
}

impl Lua {
    fn start(store: Server, change: fn(&str) -> String) -> Self {
        let mut command = Command::new("lua5.4");
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/integration/node/bridge.lua"));
        let process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let process = process.expect("lua5.4, which `just setup` installs");
        Self { process, parser: redis::Parser::new(), store, change }
    }

    fn run(&mut self, args: &[Vec<u8>]) -> Value {
        let script =
            all_scripts().find(|it| [it.sha1, it.text].map(str::as_bytes).contains(&&*args[1]));
        let Some(script) = script else { return self.call(args) };
        let text = (self.change)(script.text).into_bytes();
        let mut input =
            Value::Array([&[text], &args[2..]].concat().into_iter().map(Value::Bytes).collect());
        loop {
            let Child { stdin: Some(stdin), stdout: Some(stdout), .. } = &mut self.process else {
                panic!("no pipes")
            };
            writeln!(stdin, "{}", literal(&input)).expect("Lua runs");
            let [kind, value] =
                [(); 2].map(|()| self.parser.parse_value(&mut *stdout).expect("RESP"));
            if kind == redis::Value::BulkString(b"result".into()) {
                return convert(value);
            }
            let command: Vec<String> = redis::from_redis_value(value).expect("a command");
            input = self.call(&command.into_iter().map(Vec::from).collect::<Vec<_>>());
        }
    }

    fn call(&mut self, args: &[Vec<u8>]) -> Value {
        let [reply] = self.store.send([args]);
        convert(reply)
    }
}

/// Formats a reply as the Lua value that a script gets.
fn literal(value: &Value) -> String {
    match value {
        Value::Nil => "false".to_owned(),
        Value::Int(number) => number.to_string(),
        Value::Bytes(bytes) => format!("'{}'", bytes.escape_ascii()),
        Value::Status(text) => format!("{{ok='{text}'}}"),
        Value::Error(text) => format!("{{err='{}'}}", text.as_bytes().escape_ascii()),
        Value::Array(items) => {
            format!("{{{}}}", items.iter().map(literal).collect::<Vec<_>>().join(","))
        }
    }
}
