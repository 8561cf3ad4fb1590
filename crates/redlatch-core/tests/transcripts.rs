//! Golden transcripts: human-readable stories, replayed against the state machine.
//!
//! Each file in `tests/transcripts/` is one story.
//! `REWRITE=1 cargo test -p redlatch-core --test transcripts` regenerates the outputs; then review
//! the diff.
//!
//! # The format
//!
//! The format is line-based. Times are in ms since the origin, with as many decimals as they need.
//! Nodes are `n0`, `n1`…, and several nodes are `n0,n2`. A token is the number of its attempt,
//! `t1`. Values are written `name=value`, in any order.
//!
//! | line | |
//! | --- | --- |
//! | `# …`, empty | for the reader |
//! | `config nodes=3 ttl=1000 …` | before the first input. Also: `node_timeout`, `min_validity`, `drift_ppm`, `max_hold`, `attempts`, `wait`, `min_delay` with `max_delay` |
//! | `> 40 …` | an input at 40 ms |
//! | `> wake` | a timeout at the instant that the outputs before it name |
//! | two spaces and more | an output of the input above; rewritten |
//!
//! | input | |
//! | --- | --- |
//! | `acquire`, `acquire propose=100` | without and with a fence |
//! | `adopt t4 until=900`, `… fence=7` | instead of `acquire`, in a new lock |
//! | `extend`, `release`, `timeout` | |
//! | `n0 accepted`, `… fence=7` | the node's reply to the command that it was last given, before this line |
//! | `n0 rejected`, `… remaining=300`, `… fence=7` | |
//! | `n0 unknown`, `n0 quarantined remaining=300` | |
//! | `n0 accepted to acquire@40` | to an earlier one: its kind, and when it was handed out |
//!
//! | output | |
//! | --- | --- |
//! | `n0,n1 acquire t1 ttl=1000 by 140` | commands, each with its deadline; likewise `seal`, `extend`, `release` |
//! | `granted`, `retrying`, `failed`, `extended`, `at risk`, `lost`, `released` | events |
//! | `held until 988` | validity, where it changed and no event says so |
//! | `error: …` | the input came in the wrong phase |
//! | `wake 140`, `rest` | when a timeout is due, or that none is: the last line of each input |

use std::fmt::Write as _;
use std::fs;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use redlatch_core::internal::Lock;
use redlatch_core::{
    Cause, Command, Config, Drift, Event, Fence, Instant, Lease, Loss, NodeId, Op, Proposal,
    Quorum, Released, Renewal, Reply, Retry, Tally, Token, Ttl, WrongPhase,
};

const NONCE: [u8; 16] = [0xA5; 16];

#[test]
fn every_transcript_is_what_the_machine_does() {
    let rewrite = std::env::var_os("REWRITE").is_some();
    let mut wrong = String::new();
    for path in transcripts() {
        let expected = fs::read_to_string(&path).unwrap();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let played = play(&expected).unwrap_or_else(|error| panic!("{name}: {error}"));
        if rewrite {
            fs::write(&path, &played).unwrap();
        } else if let Some(difference) = first_difference(&expected, &played) {
            writeln!(wrong, "{name}, {difference}").unwrap();
        }
    }
    assert!(wrong.is_empty(), "if these are right, REWRITE=1 writes them:\n{wrong}");
}

#[test]
fn each_phase_has_its_stories() {
    let stories: Vec<_> =
        transcripts().iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    assert!(stories.len() >= 12, "{} stories", stories.len());
    let events = [
        "granted",
        "retrying",
        "failed",
        "extended",
        "at risk",
        "lost",
        "released: confirmed",
        "released: unconfirmed",
        "contended",
        "no quorum",
        "quarantined",
        "cancelled",
        "max_hold",
        "too late",
        "deadline exceeded",
        "seal",
        "> wake",
        "adopt",
        "error:",
        "rest",
        "held until",
    ];
    for event in events {
        assert!(stories.iter().any(|story| story.contains(event)), "no story has {event:?}");
    }
}

/// Checks that the comparison can fail: a transcript with a wrong, missing or extra line must
/// differ from its replay by `play`.
#[test]
fn a_wrong_transcript_is_found() {
    let story = "config nodes=1 ttl=1000\n> 0 acquire\n";
    let right = play(story).unwrap();
    assert_eq!(first_difference(&right, &right), None);
    assert!(right.contains("  n0 acquire t1 ttl=1000 by 100\n"), "{right}");
    for wrong in [
        right.replace("by 100", "by 101"),
        right.replace("  wake 100\n", ""),
        right.clone() + "  wake 7\n",
        right.replace("> 0", "> 1"),
    ] {
        assert!(first_difference(&wrong, &play(&wrong).unwrap()).is_some(), "{wrong}");
    }
}

#[test]
fn what_is_no_transcript_is_rejected() {
    for (story, complaint) in [
        ("> 0 acquire\n", "no config"),
        ("config nodes=3\n", "ttl is missing"),
        ("config nodes=3 ttl=1000 patience=9\n", "patience"),
        ("config nodes=1 ttl=1000\n> 0 dance\n", "dance"),
        ("config nodes=1 ttl=1000\n> 0 n0 accepted\n", "no such command"),
        ("config nodes=1 ttl=1000\n> 0 acquire\n> 1 n0 accepted to seal@0\n", "no such command"),
        ("config nodes=1 ttl=1000\n> 0 acquire\n> x n0 accepted\n", "x"),
        ("config nodes=1 ttl=1000\nacquire\n", "acquire"),
    ] {
        let error = play(story).unwrap_err();
        assert!(error.contains("line ") && error.contains(complaint), "{story:?}: {error}");
    }
}

fn transcripts() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/transcripts");
    let entries = fs::read_dir(&folder).expect("tests/transcripts is there");
    let mut paths: Vec<_> = entries.map(|entry| entry.expect("a readable entry").path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
    paths.sort();
    paths
}

fn first_difference(expected: &str, played: &str) -> Option<String> {
    let lines = expected.lines().count().max(played.lines().count());
    let (mut expected, mut played) = (expected.lines(), played.lines());
    (1..=lines).find_map(|number| {
        let (expected, played) = (expected.next(), played.next());
        let line = |line: Option<&str>| line.unwrap_or("(the end)").trim_end().to_owned();
        (expected != played).then(|| {
            format!("line {number}:\n  told:   {}\n  played: {}", line(expected), line(played))
        })
    })
}

/// Replays the story, and returns it with its outputs replaced by the state machine's outputs.
fn play(story: &str) -> Result<String, String> {
    let mut player: Option<Player> = None;
    let mut played = String::new();
    for (index, line) in story.lines().enumerate() {
        if line.starts_with("  ") {
            continue;
        }
        played.push_str(line);
        played.push('\n');
        let step = match (line.strip_prefix("> "), line.strip_prefix("config ")) {
            (Some(input), _) => match &mut player {
                Some(player) => player.step(input, &mut played),
                None => Err("no config stands before the first input".to_owned()),
            },
            (None, Some(settings)) => configured(settings).map(|config| {
                let (lock, now) = (Lock::new(config), Instant::ZERO);
                player = Some(Player { lock, now, handed_out: Vec::new(), held_until: None });
            }),
            (None, None) if line.is_empty() || line.starts_with('#') => Ok(()),
            (None, None) => Err(format!("{line:?} is neither input nor output")),
        };
        step.map_err(|error| format!("line {}: {error}", index + 1))?;
    }
    Ok(played)
}

struct Player {
    lock: Lock,
    now: Instant,
    /// Each command with the instant it was handed out.
    handed_out: Vec<(Instant, Command)>,
    held_until: Option<Instant>,
}

impl Player {
    fn step(&mut self, input: &str, played: &mut String) -> Result<(), String> {
        let (at, rest) = input.split_once(' ').unwrap_or((input, ""));
        if at == "wake" {
            self.now = self.lock.poll_timeout().ok_or("nothing is due")?.max(self.now);
            self.lock.handle_timeout(self.now);
        } else {
            self.now = instant(at)?;
            let fields = Fields::parse(rest)?;
            let first = *fields.words.first().ok_or("an input is missing")?;
            if let Some(nodes) = node_names(first) {
                return self.replies(&nodes, &fields, played);
            }
            if let Err(error) = self.call(first, &fields)? {
                played.push_str(&format!("  error: {error}\n"));
            }
        }
        self.drain(played, true);
        Ok(())
    }

    fn call(&mut self, name: &str, fields: &Fields<'_>) -> Result<Result<(), WrongPhase>, String> {
        let now = self.now;
        Ok(match name {
            "acquire" => self.lock.acquire(now, NONCE, fields.proposal("propose")?),
            "extend" => self.lock.extend(now),
            "release" => self.lock.release(now),
            "timeout" => {
                self.lock.handle_timeout(now);
                Ok(())
            }
            "adopt" => {
                let lease = Lease {
                    token: token(fields.words.get(1).ok_or("a token is missing")?)?,
                    fence: fields.number("fence")?.and_then(Fence::new),
                    valid_until: instant(fields.value("until").ok_or("until is missing")?)?,
                };
                self.lock = Lock::adopt(*self.lock.config(), now, &lease);
                Ok(())
            }
            other => return Err(format!("{other:?} is no input")),
        })
    }

    /// Delivers each node's reply in order, and drains the state machine after each reply.
    fn replies(
        &mut self,
        nodes: &[NodeId],
        fields: &Fields<'_>,
        played: &mut String,
    ) -> Result<(), String> {
        let fence = fields.number("fence")?.and_then(Fence::new);
        let remaining = fields.duration("remaining")?;
        let reply = match *fields.words.get(1).ok_or("a reply is missing")? {
            "accepted" => Reply::Accepted { fence },
            "rejected" => Reply::Rejected { remaining, fence },
            "unknown" => Reply::Unknown,
            "quarantined" => {
                Reply::Quarantined { remaining: remaining.ok_or("remaining is missing")? }
            }
            other => return Err(format!("{other:?} is no reply")),
        };
        let to = fields.words.get(2..).unwrap_or_default();
        let commands: Vec<_> =
            nodes.iter().map(|&node| self.command(node, to)).collect::<Result<_, _>>()?;
        for (index, command) in commands.iter().enumerate() {
            self.lock.handle_reply(self.now, command.id, reply);
            self.drain(played, index + 1 == commands.len());
        }
        Ok(())
    }

    /// Finds the command that a reply belongs to. By default, that is the latest command to `node`.
    /// A line that ends in `to kind@time` selects an earlier one.
    fn command(&self, node: NodeId, to: &[&str]) -> Result<Command, String> {
        let (kind, at) = match to {
            [] => (None, None),
            ["to", name] => {
                let (kind, at) = name.split_once('@').ok_or("a command is named kind@time")?;
                (Some(kind), Some(instant(at)?))
            }
            _ => return Err(format!("{to:?} names no command")),
        };
        let named = self.handed_out.iter().rfind(|(handed_out, command)| {
            command.id.node() == node
                && kind.is_none_or(|kind| kind == kind_of(&command.op))
                && at.is_none_or(|at| at == *handed_out)
        });
        named.map(|(_, command)| *command).ok_or(format!("{node:?} was given no such command"))
    }

    /// Appends the lock's outputs to `played`. If `last` is set, also appends when the next timeout
    /// is due.
    fn drain(&mut self, played: &mut String, last: bool) {
        let commands: Vec<_> = std::iter::from_fn(|| self.lock.poll_command()).collect();
        self.handed_out.extend(commands.iter().map(|command| (self.now, *command)));
        for alike in commands.chunk_by(|one, other| described(one) == described(other)) {
            let nodes = names(alike.iter().map(|command| command.id.node()));
            played.push_str(&format!("  {nodes} {}\n", described(&alike[0])));
        }
        let held_until = self.lock.lease().map(|lease| lease.valid_until);
        let event = self.lock.poll_event();
        if let Some(event) = &event {
            played.push_str(&format!("  {}\n", describe_event(event)));
        } else if let Some(until) = held_until.filter(|_| held_until != self.held_until) {
            played.push_str(&format!("  held until {}\n", time(until)));
        }
        self.held_until = held_until;
        if last {
            assert_eq!(self.lock.is_idle(), self.lock.poll_timeout().is_none(), "{played}");
            played.push_str(&match self.lock.poll_timeout() {
                Some(at) => format!("  wake {}\n", time(at)),
                None => "  rest\n".to_owned(),
            });
        }
    }
}

const fn kind_of(op: &Op) -> &'static str {
    match op {
        Op::Acquire { .. } | Op::Repair { .. } => "acquire",
        Op::Peek { .. } | Op::Mark { .. } | Op::Replace { .. } => panic!("no lock sends it"),
        Op::Seal { .. } => "seal",
        Op::Extend { .. } => "extend",
        Op::Release { .. } => "release",
    }
}

/// Formats a command without its node.
fn described(command: &Command) -> String {
    let details = match command.op {
        Op::Acquire { ttl, proposal: Some(proposal), .. } => {
            format!(" ttl={} propose={}", ttl.millis(), proposal.fence())
        }
        Op::Acquire { ttl, .. } | Op::Extend { ttl, .. } | Op::Repair { ttl, .. } => {
            format!(" ttl={}", ttl.millis())
        }
        Op::Seal { fence, .. } => fence_of(Some(fence)),
        Op::Release { .. } | Op::Peek { .. } | Op::Mark { .. } | Op::Replace { .. } => {
            String::new()
        }
    };
    let (kind, attempt) = (kind_of(&command.op), command.op.token().attempt());
    format!("{kind} t{attempt}{details} by {}", time(command.deadline))
}

fn fence_of(fence: Option<Fence>) -> String {
    fence.map_or_else(String::new, |fence| format!(" fence={fence}"))
}

fn describe_event(event: &Event) -> String {
    match event {
        Event::Granted(lease) => format!("granted {}", lease_of(lease)),
        Event::Retrying { at, cause, tally } => {
            format!("retrying at {}: {}{}", time(*at), cause_of(cause), tally_of(tally))
        }
        Event::Failed { cause, tally } => format!("failed: {}{}", cause_of(cause), tally_of(tally)),
        Event::Extended(lease) => format!("extended {}", lease_of(lease)),
        Event::AtRisk { lease, tally } => format!("at risk {}{}", lease_of(lease), tally_of(tally)),
        Event::Lost { lease, loss } => {
            let loss = match loss {
                Loss::Expired => "expired",
                Loss::Rejected => "rejected",
                Loss::MaxHold => "max_hold",
                Loss::Shutdown => "shutdown",
            };
            format!("lost {}: {loss}", lease_of(lease))
        }
        Event::Released(Released::Confirmed) => "released: confirmed".to_owned(),
        Event::Released(Released::Unconfirmed { expires_at }) => {
            format!("released: unconfirmed, the keys expire at {}", time(*expires_at))
        }
    }
}

fn lease_of(lease: &Lease) -> String {
    let (attempt, fence) = (lease.token.attempt(), fence_of(lease.fence));
    format!("t{attempt}{fence} until {}", time(lease.valid_until))
}

fn cause_of(cause: &Cause) -> String {
    match cause {
        Cause::Contended { retry_after: None } => "contended".to_owned(),
        Cause::Contended { retry_after: Some(after) } => {
            format!("contended, useful after {}", span(*after))
        }
        Cause::NoQuorum => "no quorum".to_owned(),
        Cause::TooLate => "too late".to_owned(),
        Cause::Quarantined { remaining } => format!("quarantined for {}", span(*remaining)),
        Cause::DeadlineExceeded => "deadline exceeded".to_owned(),
        Cause::Cancelled => "cancelled".to_owned(),
    }
}

fn tally_of(tally: &Tally) -> String {
    let sets = [
        ("accepted", tally.accepted),
        ("rejected", tally.rejected),
        ("unknown", tally.unknown),
        ("quarantined", tally.quarantined),
    ];
    let sets = sets.into_iter().filter(|(_, nodes)| !nodes.is_empty());
    sets.map(|(name, nodes)| format!("; {name} {}", names(nodes.iter()))).collect()
}

fn names(nodes: impl Iterator<Item = NodeId>) -> String {
    nodes.map(|node| format!("{node:?}")).collect::<Vec<_>>().join(",")
}

fn time(at: Instant) -> String {
    span(Duration::from_nanos(at.as_nanos()))
}

/// Formats `duration` in milliseconds, with as many decimals as it needs.
fn span(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let text = format!("{}.{:06}", nanos / 1_000_000, nanos % 1_000_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn instant(text: &str) -> Result<Instant, String> {
    let (whole, decimals) = text.split_once('.').unwrap_or((text, ""));
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || decimals.len() > 6 || !digits(whole) || !digits(decimals) {
        return Err(format!("{text:?} is no time"));
    }
    let nanos = format!("{whole}{decimals:0<6}").parse();
    Ok(Instant::from_nanos(nanos.map_err(|_| format!("{text:?} is too long a time"))?))
}

fn token(name: &str) -> Result<Token, String> {
    let attempt = name.strip_prefix('t').and_then(|number| number.parse().ok());
    Ok(Token::new(NONCE, attempt.ok_or(format!("{name:?} is no token"))?))
}

fn node_names(names: &str) -> Option<Vec<NodeId>> {
    names.split(',').map(|name| NodeId::new(name.strip_prefix('n')?.parse().ok()?)).collect()
}

/// The words of a line, and its `name=value` pairs.
struct Fields<'a> {
    words: Vec<&'a str>,
    values: Vec<(&'a str, &'a str)>,
}

impl<'a> Fields<'a> {
    const NAMES: [&'static str; 14] = [
        "nodes",
        "ttl",
        "node_timeout",
        "min_validity",
        "drift_ppm",
        "max_hold",
        "attempts",
        "wait",
        "min_delay",
        "max_delay",
        "propose",
        "until",
        "fence",
        "remaining",
    ];

    fn parse(line: &'a str) -> Result<Self, String> {
        let (values, words): (Vec<_>, Vec<_>) =
            line.split_whitespace().partition(|word| word.contains('='));
        let values: Vec<_> = values.iter().filter_map(|word| word.split_once('=')).collect();
        match values.iter().find(|(name, _)| !Self::NAMES.contains(name)) {
            Some((name, _)) => Err(format!("{name:?} is not known")),
            None => Ok(Self { words, values }),
        }
    }

    fn value(&self, name: &str) -> Option<&'a str> {
        self.values.iter().find(|(known, _)| *known == name).map(|(_, value)| *value)
    }

    fn number(&self, name: &str) -> Result<Option<u64>, String> {
        let parse = |value: &str| value.parse().map_err(|_| format!("{name}={value} is no number"));
        self.value(name).map(parse).transpose()
    }

    fn duration(&self, name: &str) -> Result<Option<Duration>, String> {
        let millis = self.value(name).map(instant).transpose()?;
        Ok(millis.map(|at| Duration::from_nanos(at.as_nanos())))
    }

    fn proposal(&self, name: &str) -> Result<Option<Proposal>, String> {
        let propose = |micros| Proposal::from_unix_micros(micros).map_err(|e| e.to_string());
        self.number(name)?.map(propose).transpose()
    }
}

fn configured(settings: &str) -> Result<Config, String> {
    let fields = Fields::parse(settings)?;
    let nodes = fields.number("nodes")?.ok_or("nodes is missing")? as usize;
    let ttl = fields.number("ttl")?.ok_or("ttl is missing")?;
    let quorum = Quorum::of(nodes).map_err(|error| error.to_string())?;
    let ttl = Ttl::from_millis(ttl).map_err(|error| error.to_string())?;
    let mut config = Config::new(quorum, ttl).map_err(|error| error.to_string())?;
    if let Some(ppm) = fields.number("drift_ppm")? {
        let drift =
            u32::try_from(ppm).ok().and_then(Drift::from_ppm).ok_or("drift is too large")?;
        config = config.with_drift(drift).map_err(|error| error.to_string())?;
    }
    if let Some(timeout) = fields.duration("node_timeout")? {
        config = config.with_node_timeout(timeout).map_err(|error| error.to_string())?;
    }
    if let Some(least) = fields.duration("min_validity")? {
        config = config.with_min_validity(least).map_err(|error| error.to_string())?;
    }
    if let Some(max_hold) = fields.duration("max_hold")? {
        config = config.with_renewal(Renewal::up_to(max_hold));
    }
    Ok(config.with_retry(retry(&fields)?))
}

fn retry(fields: &Fields<'_>) -> Result<Retry, String> {
    let attempts = fields.number("attempts")?.and_then(|count| u32::try_from(count).ok());
    let attempts = attempts.and_then(NonZeroU32::new);
    let retry = match (fields.duration("wait")?, attempts) {
        (None, None) => Retry::never(),
        (None, Some(attempts)) => Retry::attempts(attempts),
        (Some(wait), None) => Retry::within(wait),
        (Some(wait), Some(attempts)) => Retry::within(wait).with_max_attempts(attempts),
    };
    Ok(match (fields.duration("min_delay")?, fields.duration("max_delay")?) {
        (Some(min), Some(max)) => retry.with_delays(min, max),
        (None, None) => retry,
        _ => return Err("min_delay and max_delay go together".to_owned()),
    })
}
