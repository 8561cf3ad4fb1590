//! Encoding an operation as a list of byte strings.

use redlatch_core::internal::wire::{
    ACQUIRE, ACQUIRE_SEVERAL, DECLARE_FRESH, EXTEND, EXTEND_SEVERAL, INSPECT, INSPECT_SEVERAL,
    MARK, PEEK, RELEASE, RELEASE_SEVERAL, REPLACE, SEAL, SEAL_SEVERAL, encode_declare_fresh,
};
use redlatch_core::internal::{Lock, Waiting};
use redlatch_core::wire::{
    Compare, Dialect, Form, Keys, Script, Value, Wire, WireError, all_scripts,
};
use redlatch_core::{
    Config, Fence, Instant, Op, Pattern, Proposal, QueuePosition, Quorum, Token, Ttl,
};

use crate::{
    COMPARES, GUARDED, HEX, OPS, TOKEN, acquire, acquire_fenced, extend, release, release_queued,
    seal, ttl,
};

fn wire<'a>(names: &[&'a [u8]], dialect: Dialect) -> Wire<'a> {
    Wire::new(Keys::new(names).expect("legal names"), dialect).expect("names of this dialect")
}

/// Formats the command as text, with a script's name in place of the script.
fn text(args: &[&[u8]]) -> String {
    let names = [
        (ACQUIRE, "ACQUIRE"),
        (MARK, "MARK"),
        (REPLACE, "REPLACE"),
        (SEAL, "SEAL"),
        (EXTEND, "EXTEND"),
        (RELEASE, "RELEASE"),
        (PEEK, "PEEK"),
        (INSPECT, "INSPECT"),
        (ACQUIRE_SEVERAL, "ACQUIRE_SEVERAL"),
        (SEAL_SEVERAL, "SEAL_SEVERAL"),
        (EXTEND_SEVERAL, "EXTEND_SEVERAL"),
        (RELEASE_SEVERAL, "RELEASE_SEVERAL"),
        (INSPECT_SEVERAL, "INSPECT_SEVERAL"),
        (DECLARE_FRESH, "DECLARE_FRESH"),
    ];
    let named = |arg: &[u8]| {
        let is_it = |script: &Script| {
            (if args[0] == b"EVAL" { script.text } else { script.sha1 }).as_bytes() == arg
        };
        match names.iter().find(|(script, _)| is_it(script)) {
            Some((_, name)) => (*name).to_owned(),
            None => String::from_utf8_lossy(arg).replace(HEX, "TOKEN"),
        }
    };
    args.iter().map(|arg| named(arg)).collect::<Vec<_>>().join(" ")
}

fn encoded(names: &[&[u8]], dialect: Dialect, op: &Op, form: Form) -> String {
    let wire = wire(names, dialect);
    let mut buffer = [0; 1024];
    text(wire.encode(op, form, &mut buffer).expect("it fits").as_slice())
}

/// Servers compute a script's SHA from its source, so `EVALSHA` with any other SHA would never find
/// the script.
#[test]
fn each_sha1_is_that_of_its_text() {
    let sha1 = |script: Script| sha1_smol::Sha1::from(script.text).digest().to_string();
    let wrong = all_scripts().filter(|script| script.sha1 != sha1(*script));
    let wrong: Vec<_> = wrong.map(|it| format!("{} is {}", it.sha1, sha1(it))).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn each_sha1_of_an_acquire_changes_with_the_other_scripts() {
    let acquires = [ACQUIRE, ACQUIRE_SEVERAL];
    let others: String =
        all_scripts().filter(|it| !acquires.contains(it)).map(|it| it.text).collect();
    let digest = sha1_smol::Sha1::from(others).digest().to_string();
    let digest = format!("'{}'", &digest[..8]);
    assert!(acquires.iter().all(|it| it.text.contains(&digest)), "version.lua needs {digest}");
}

#[test]
fn scripts_are_shipped_without_comments_and_with_their_constants_filled_in() {
    for script in all_scripts() {
        assert!(!script.text.contains("--") && !script.text.contains("\n "), "{}", script.text);
    }
    assert!(RELEASE.text.contains("..'00000000'redis.call('SET',KEYS[1],a,'PX',500)"));
}

/// Returns `true` if the script names every key as `KEYS[n]` with a literal index. The proxies of
/// Alibaba's Tair require that.
fn has_fixed_keys(script: &Script) -> bool {
    let calls = script.text.split("call('").skip(1);
    calls.into_iter().all(|call| {
        let (command, rest) = call.split_once('\'').expect("a command");
        let takes_key = !["INFO", "PUBLISH", "PUBSUB", "TIME"].contains(&command);
        let key = rest.strip_prefix(",KEYS[").and_then(|rest| rest.split_once(']'));
        !takes_key || key.is_some_and(|(place, _)| place.parse::<u8>().is_ok())
    })
}

#[test]
fn scripts_for_one_key_name_it_literally() {
    let one = [ACQUIRE, SEAL, EXTEND, RELEASE, INSPECT, redlatch_core::internal::wire::SHARED];
    let several = [ACQUIRE_SEVERAL, SEAL_SEVERAL, EXTEND_SEVERAL, RELEASE_SEVERAL, INSPECT_SEVERAL];
    assert!(one.iter().all(has_fixed_keys));
    assert!(!several.iter().any(has_fixed_keys), "they cannot");
}

#[test]
fn a_release_says_how_its_client_waits() {
    for (waiting, arguments) in [
        (Waiting::Polls(6_000), "p6000/1700"),
        (Waiting::Polls(0), "p1/1700"),
        (Waiting::Listens(250), "l250/1700"),
        (Waiting::Outside(250), "o250/1700"),
        (Waiting::Leaves, "x1/1700"),
    ] {
        let position = Some(QueuePosition::since_millis(1_700).of(waiting));
        let op = Op::Release { token: TOKEN, position };
        let expected = format!("EVALSHA RELEASE 2 r redlatch:queue:{{r}} TOKEN {arguments}");
        assert_eq!(encoded(&[b"r"], Dialect::SCRIPTS, &op, Form::Sha1), expected);
        // This name has no queue: because of its stray `}`, no hash tag can put a queue key into
        // its cluster slot.
        let plain = encoded(&[b"a}b"], Dialect::SCRIPTS, &op, Form::Sha1);
        assert_eq!(plain, "EVALSHA RELEASE 1 a}b TOKEN 1");
    }
}

#[test]
fn repairs_peeks_marks_and_replacements_take_their_arguments_in_order() {
    let (token, ttl) = (TOKEN, Ttl::from_millis(900).unwrap());
    let (nonce, done) = (&HEX[..32], format!("{}fffffffe", &HEX[..32]));
    let (scripts, plain) = (Dialect::SCRIPTS, Dialect::Plain { compare: Compare::Delex });
    let peek = Op::Peek { token, position: QueuePosition::since_millis(1_700) };
    let mark = |is_fill| Op::Mark { token, ttl, is_fill };
    let replace = |old| Op::Replace { token, old };

    for (dialect, op, expected) in [
        (scripts, Op::Repair { token, ttl }, "EVALSHA ACQUIRE 1 r TOKEN 900 1 0 0 0".to_owned()),
        (plain, Op::Repair { token, ttl }, "SET r TOKEN NX PX 900".to_owned()),
        (scripts, peek, "EVALSHA PEEK 2 r redlatch:queue:{r} TOKEN 1700".to_owned()),
        (scripts, mark(false), "EVALSHA MARK 1 r TOKEN 900".to_owned()),
        (plain, mark(false), format!("SET r {done} IFEQ TOKEN PX 900")),
        (scripts, mark(true), format!("SET r {done} NX PX 900")),
        (
            scripts,
            replace(Pattern::Nonce(TOKEN.nonce())),
            format!("EVALSHA REPLACE 1 r TOKEN {nonce}"),
        ),
        (scripts, replace(Pattern::AnyToken), "EVALSHA REPLACE 1 r TOKEN ^[0-9a-f]*$".to_owned()),
        (scripts, replace(Pattern::AnyText), "EVALSHA REPLACE 1 r TOKEN ".to_owned()),
    ] {
        assert_eq!(encoded(&[b"r"], dialect, &op, Form::Sha1), expected);
    }

    let several = Wire::new(Keys::new(&[b"{o}a", b"{o}b"]).unwrap(), scripts).unwrap();
    for op in [peek, mark(false), mark(true), replace(Pattern::AnyToken)] {
        let error = several.encode(&op, Form::Sha1, &mut [0; 512]).err();
        assert_eq!(error, Some(WireError::SeveralKeys));
    }
}

#[test]
fn scripts_take_their_arguments_in_order() {
    let (one, two): (&[&[u8]], &[&[u8]]) = (&[b"r"], &[b"{o}:a", b"{o}:b"]);
    let check = |names, dialect, op: Op, expected: &str| {
        assert_eq!(encoded(names, dialect, &op, Form::Sha1), format!("EVALSHA {expected}"));
        assert_eq!(encoded(names, dialect, &op, Form::Text), format!("EVAL {expected}"));
    };
    let (usual_ms, day) = (5 * 60 * 1000, 24 * 60 * 60 * 1000);
    let (usual_end, in_a_day) = (1_700_000_000_000_u64 + usual_ms, 1_700_000_000_000_u64 + day);
    let (usual, proposal) = (Dialect::SCRIPTS, "1700000000000000");
    let (fence, guard) = ("redlatch:fence:{r}", "redlatch:run_id redlatch:quarantine");
    let fenced_two = "{o}:a {o}:b redlatch:fence:{o}:a redlatch:fence:{o}:b";

    check(one, usual, acquire(), &format!("ACQUIRE 1 r TOKEN 30000 1 0 {usual_ms} 0"));
    check(one, GUARDED, acquire(), &format!("ACQUIRE 4 r r {guard} TOKEN 30000 1 0 {day} 60000"));
    let expected = format!("ACQUIRE_SEVERAL 2 {{o}}:a {{o}}:b TOKEN 30000 2 0 {usual_ms} 0");
    check(two, usual, acquire(), &expected);
    let expected = format!("ACQUIRE 2 r {fence} TOKEN 30000 1 {proposal} {usual_end} 0");
    check(one, usual, acquire_fenced(), &expected);
    let expected = format!("ACQUIRE 4 r {fence} {guard} TOKEN 30000 1 {proposal} {in_a_day} 60000");
    check(one, GUARDED, acquire_fenced(), &expected);
    let expected =
        format!("ACQUIRE_SEVERAL 6 {fenced_two} {guard} TOKEN 30000 2 {proposal} {in_a_day} 60000");
    check(two, GUARDED, acquire_fenced(), &expected);

    check(one, usual, seal(), &format!("SEAL 2 r {fence} TOKEN 77 1 {usual_ms}"));
    check(two, GUARDED, seal(), &format!("SEAL_SEVERAL 4 {fenced_two} TOKEN 77 2 {day}"));
    check(two, usual, extend(), "EXTEND_SEVERAL 2 {o}:a {o}:b TOKEN 30000");
    for dialect in [usual, GUARDED] {
        check(one, dialect, extend(), "EXTEND 1 r TOKEN 30000");
        check(one, dialect, release(), "RELEASE 2 r redlatch:queue:{r} TOKEN 1");
    }
    check(one, usual, release_queued(), "RELEASE 2 r redlatch:queue:{r} TOKEN l6000/1700000000000");
    // A lock on several keys never joins a queue. Neither does a lock whose name has no queue key.
    let queues = "redlatch:queue:{o}:a redlatch:queue:{o}:b";
    for op in [release(), release_queued()] {
        check(two, usual, op, &format!("RELEASE_SEVERAL 4 {{o}}:a {{o}}:b {queues} TOKEN 2"));
        check(&[b"a}b"], usual, op, "RELEASE 1 a}b TOKEN 1");
    }
    // `{b}` has no queue, because its queue key would collide with the queue key of `b`.
    check(&[b"{b}"], usual, release_queued(), "RELEASE 1 {b} TOKEN 1");
}

/// Checks both `Form`s: a plain command is not a script, so it must be the same in both.
#[test]
fn the_plain_dialect_uses_the_best_command_there_is() {
    let set = "SET r TOKEN NX PX 30000";
    let keep = "SET r TOKEN IFEQ TOKEN PX 30000";
    let release_script = "EVALSHA RELEASE 2 r redlatch:queue:{r} TOKEN 1";
    let table = [
        (Compare::Script, set, "EVALSHA EXTEND 1 r TOKEN 30000", release_script),
        (Compare::Delex, set, keep, "DELEX r IFEQ TOKEN"),
        (Compare::Delifeq, set, keep, "DELIFEQ r TOKEN"),
    ];
    for (compare, acquired, extended, released) in table {
        for (form, eval) in [(Form::Sha1, "EVALSHA"), (Form::Text, "EVAL")] {
            let plain = |op| encoded(&[b"r"], Dialect::Plain { compare }, &op, form);
            assert_eq!(plain(acquire()), acquired);
            assert_eq!(plain(extend()), extended.replace("EVALSHA", eval));
            assert_eq!(plain(release()), released.replace("EVALSHA", eval));
            assert_eq!(plain(release_queued()), released.replace("EVALSHA", eval));
        }
    }
}

/// R18: a waiter has to poll instead of queuing if its lock uses the plain dialect or several keys.
/// A reservation is stored in the lock key, so in the plain dialect the waiter's own reservation
/// would make its `SET NX` fail. With several keys, only some would be reserved for the waiter.
#[test]
fn waiters_of_one_key_with_scripts_can_queue_and_no_others() {
    for names in [&[b"r".as_slice()][..], &[b"{o}:a"], &[b"{"]] {
        assert!(wire(names, Dialect::SCRIPTS).can_queue());
        assert!(wire(names, GUARDED).can_queue());
        for compare in COMPARES {
            assert!(!wire(names, Dialect::Plain { compare }).can_queue());
        }
    }
    for names in [&[b"{o}:a".as_slice(), b"{o}:b"][..], &[b"a}b"], &[b"{o}"]] {
        assert!(!wire(names, Dialect::SCRIPTS).can_queue());
    }
}

/// R15: encoding fails, rather than taking a lock without the requested fence.
#[test]
fn the_plain_dialect_refuses_what_it_cannot_do() {
    for compare in COMPARES {
        let wire = wire(&[b"r"], Dialect::Plain { compare });
        for op in [acquire_fenced(), seal()] {
            let error = wire.encode(&op, Form::Text, &mut [0; 512]).unwrap_err();
            assert_eq!(error, WireError::PlainFence);
            assert!(error.to_string().contains("use the scripts dialect"), "{error}");
        }
        let two = Keys::new(&[b"{o}:a", b"{o}:b"]).unwrap();
        let error = Wire::new(two, Dialect::Plain { compare }).unwrap_err();
        assert_eq!(error, WireError::PlainKeys);
        assert!(error.to_string().contains("use the scripts dialect"), "{error}");
    }
}

#[test]
fn a_name_without_a_place_for_its_fence_is_rejected() {
    let wire = wire(&[b"a}b"], Dialect::SCRIPTS);
    for op in [acquire_fenced(), seal()] {
        let error = wire.encode(&op, Form::Sha1, &mut [0; 512]).unwrap_err();
        assert!(matches!(error, WireError::Keys(_)), "{error}");
    }
    assert!(wire.encode(&acquire(), Form::Sha1, &mut [0; 512]).is_ok(), "but locked without one");
}

/// R3: anyone who knows a token, or its nonce, can release the lock.
#[test]
fn debug_shows_no_token() {
    let one = Config::new(Quorum::of(1).unwrap(), ttl()).unwrap();
    let mut lock = Lock::new(one);
    lock.acquire(Instant::ZERO, TOKEN.nonce(), None).unwrap();
    let mut buffer = [0; 512];
    let args = wire(&[b"r"], Dialect::SCRIPTS).encode(&release(), Form::Sha1, &mut buffer).unwrap();
    let hex = TOKEN.to_hex();
    let shown = [
        format!("{lock:?} {:?}", lock.poll_command()),
        format!("{args:?}"),
        format!("{:?}", Value::Array(&[Value::Bytes(&hex), Value::Error(&hex)])),
    ];
    let bytes = format!("{:?}", TOKEN.nonce());
    let digits = str::from_utf8(&hex[..32]).unwrap();
    let hex_bytes = format!("{:?}", &hex[..8]);
    for text in shown {
        for secret in [bytes.trim_matches(['[', ']']), digits, hex_bytes.trim_matches(['[', ']'])] {
            assert!(!text.contains(secret), "{text}");
        }
    }
}

#[test]
fn inspecting_reads_every_key_and_its_fence() {
    let mut buffer = [0; 256];
    let one = wire(&[b"r"], Dialect::SCRIPTS);
    let args = one.encode_look(true, &mut buffer).unwrap();
    assert_eq!(text(args.as_slice()), "EVALSHA INSPECT 2 r redlatch:fence:{r} 1");
    let two = wire(&[b"{o}:a", b"{o}:b"], GUARDED);
    let args = two.encode_look(true, &mut buffer).unwrap();
    assert_eq!(
        text(args.as_slice()),
        "EVALSHA INSPECT_SEVERAL 4 {o}:a {o}:b redlatch:fence:{o}:a redlatch:fence:{o}:b 2"
    );
    let plain = wire(&[b"r"], Dialect::Plain { compare: Compare::Delex });
    let args = plain.encode_look(true, &mut buffer).unwrap();
    assert_eq!(text(args.as_slice()), "PTTL r");
}

/// R16
#[test]
fn declaring_a_node_fresh_names_the_marker() {
    let declare = |application: &[u8], form| {
        let mut buffer = vec![0; 16 + application.len()];
        text(encode_declare_fresh(application, form, &mut buffer).unwrap().as_slice())
    };
    assert_eq!(declare(b"", Form::Sha1), "EVALSHA DECLARE_FRESH 1 redlatch:run_id");
    assert_eq!(declare(b"shop:", Form::Text), "EVAL DECLARE_FRESH 1 redlatch:run_id:shop:");
}

/// R16: the restart guard's keys include the application's name. So an application with short ttls
/// cannot end the quarantine that an application with longer ttls relies on.
#[test]
fn each_application_has_its_own_restart_guard() {
    let wire = wire(&[b"shop:r"], GUARDED).of_application(b"shop:");
    let mut buffer = vec![0; wire.buffer_len()];
    let args = wire.encode(&acquire(), Form::Sha1, &mut buffer).unwrap();
    let args = text(args.as_slice());
    assert!(args.contains(" redlatch:run_id:shop: redlatch:quarantine:shop: "), "{args}");
}

/// Tries every length: a short buffer is an error, and all sufficient buffers give the same
/// command.
#[test]
fn a_buffer_that_is_too_small_is_an_error_at_every_length() {
    let one: &[&[u8]] = &[b"r"];
    let eight: Vec<Vec<u8>> = (0..8).map(|index| format!("{{o}}:{index}").into_bytes()).collect();
    let eight: Vec<&[u8]> = eight.iter().map(Vec::as_slice).collect();
    let mut wires = vec![wire(one, Dialect::SCRIPTS), wire(&eight, GUARDED)];
    wires.extend(COMPARES.map(|compare| wire(one, Dialect::Plain { compare })));
    for wire in wires {
        for op in OPS.map(|op| op()) {
            let mut enough = vec![0; wire.buffer_len()];
            let Ok(whole) = wire.encode(&op, Form::Sha1, &mut enough) else { continue };
            let whole = text(whole.as_slice());
            let mut outcomes = Vec::new();
            for len in 0..=wire.buffer_len() {
                let result = wire
                    .encode(&op, Form::Sha1, &mut vec![0; len])
                    .map(|args| text(args.as_slice()));
                outcomes.push(result.is_ok());
                match result {
                    Ok(command) => assert_eq!(command, whole),
                    Err(error) => assert_eq!(error, WireError::BufferTooSmall),
                }
            }
            assert!(outcomes.is_sorted(), "{op:?}: once enough, always enough");
            assert!(!outcomes[Token::HEX_LEN - 1], "{op:?}: not even a token fits");
        }
        let mut enough = vec![0; wire.buffer_len()];
        assert!(wire.encode_look(true, &mut enough).is_ok());
    }
    assert!(WireError::BufferTooSmall.to_string().contains("buffer_len"));
}

/// Encodes each operation with the longest names, the largest numbers, and the restart guard.
#[test]
fn buffer_len_is_enough_for_the_largest_command() {
    let names: Vec<Vec<u8>> = (0..Keys::MAX)
        .map(|index| {
            let mut name = format!("{{o}}{index}").into_bytes();
            name.resize(Keys::MAX_NAME, b'x');
            name
        })
        .collect();
    let names: Vec<&[u8]> = names.iter().map(Vec::as_slice).collect();
    let dialect = Dialect::Scripts {
        restart_guard: Some(Ttl::LIMIT),
        fence_retention: std::time::Duration::MAX,
    };
    let wire = wire(&names, dialect);
    let largest = [
        Op::Acquire {
            token: TOKEN,
            ttl: Ttl::LIMIT,
            proposal: Proposal::from_unix_micros(Proposal::MAX).ok(),
        },
        Op::Seal { token: TOKEN, fence: Fence::new(Fence::MAX).unwrap() },
        Op::Extend { token: TOKEN, ttl: Ttl::LIMIT },
        Op::Release { token: TOKEN, position: Some(QueuePosition::since_millis(u64::MAX)) },
    ];
    for op in largest {
        let mut buffer = vec![0; wire.buffer_len()];
        let args = wire.encode(&op, Form::Text, &mut buffer).unwrap();
        assert!(args.as_slice().len() <= 27);
        let century = 100 * 365 * 24 * 60 * 60 * 1_000_u64;
        let retention = match op {
            Op::Acquire { .. } => Proposal::MAX / 1_000 + century,
            Op::Seal { .. } => century,
            Op::Extend { .. }
            | Op::Repair { .. }
            | Op::Release { .. }
            | Op::Peek { .. }
            | Op::Mark { .. }
            | Op::Replace { .. } => continue,
        };
        assert!(args.as_slice().contains(&retention.to_string().as_bytes()), "{op:?}");
    }
}

/// Covers every number of digits, at both ends of its range.
#[test]
fn numbers_are_written_in_decimal() {
    let powers = (0..20).map(|exponent| 10_u64.pow(exponent));
    let numbers = powers.flat_map(|power| [power - 1, power, power + 1, power / 2 * 3]);
    for number in numbers.chain([u64::MAX]) {
        let wire = wire(&[b"report"], Dialect::SCRIPTS);
        let position = Some(QueuePosition::since_millis(number.max(1)));
        let release = Op::Release { token: TOKEN, position };
        let mut buffer = vec![0; wire.buffer_len()];
        let args = wire.encode(&release, Form::Sha1, &mut buffer).unwrap();
        let wait = format!("l6000/{}", number.max(1));
        assert_eq!(args.as_slice().last(), Some(&wait.as_bytes()));
    }
}

/// R3: a token is forty hex digits: the nonce, then the attempt number. So the tokens of one call
/// sort as text in the order of their attempts.
#[test]
fn a_token_survives_the_wire() {
    assert_eq!(core::str::from_utf8(&TOKEN.to_hex()), Ok(HEX));
    for attempt in [0, 1, 255, 256, 0x0102_0304, u32::MAX] {
        for nonce in [[0; 16], [0xFF; 16], TOKEN.nonce()] {
            let token = Token::new(nonce, attempt);
            let back = Token::from_hex(&token.to_hex()).unwrap();
            assert_eq!((back.nonce(), back.attempt()), (nonce, attempt));
        }
    }
}

#[test]
fn what_is_no_token_is_rejected() {
    let upper = HEX.to_uppercase();
    for hex in ["", &HEX[1..], &format!("{HEX}0"), &upper, &HEX.replace('0', "g"), &" ".repeat(40)]
    {
        let error = Token::from_hex(hex.as_bytes()).unwrap_err();
        assert!(error.to_string().contains("40 lowercase hexadecimal digits"), "{error}");
    }
}

/// Anyone who knows a token can release the lock, so `Debug` must not show it.
#[test]
fn debug_output_hides_the_token() {
    for op in OPS.map(|op| op()) {
        let shown = format!("{op:?}");
        assert!(shown.contains("attempt 42") && !shown.contains("0102"), "{shown}");
        assert!(!shown.contains("254, 255"), "{shown}");
    }
}

/// The key and its expiry are set in one command, so a crash never leaves a key without an expiry.
#[test]
fn a_lock_key_never_exists_without_an_expiry() {
    assert!(ACQUIRE.text.contains("redis.call('SET',KEYS[1],ARGV[1],'PX',ARGV[2])"));
    assert_eq!(ACQUIRE.text.matches("'SET',KEYS[1]").count(), 1);
}

/// A token consists of sixteen random bytes and four bytes for the attempt number.
#[test]
fn a_lock_value_has_twenty_bytes() {
    assert_eq!(TOKEN.to_hex().len(), 2 * 20);
}
