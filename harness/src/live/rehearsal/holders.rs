//! Works out who held which lock, from the keys and commands of a program without an adapter.
//!
//! A worker holds a lock from when a majority has its token, until it releases the lock or the ttl
//! ends. A connection identifies a worker. Names replace the tokens, which are secret.

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use crate::history::{Event, Process, TokenName, What};
use crate::live::observe::{Seen, Sighting};
use crate::live::proxy::LoggedCommand;
use crate::live::record::{client_of, nanos, small};

/// With more workers than this, new ones take the names of those that hold no lock.
const MAX_WORKERS: usize = 12;

#[derive(Default)]
pub(super) struct Holders {
    pub(super) events: Vec<Event>,
    /// A sentence about the first two workers that held a lock at once.
    pub(super) overlap: Option<String>,
    workers: Vec<Worker>,
}

/// A worker, with its latest lock.
#[derive(Default)]
struct Worker {
    /// A node, and a connection to it.
    connection: Option<(usize, usize)>,
    acquires: u32,
    resource: usize,
    until: Duration,
}

/// A value in the key of a lock.
#[derive(Default)]
struct Token<'a> {
    resource: usize,
    value: &'a [u8],
    /// Each node on which it appeared, and when.
    stored: Vec<(usize, Duration)>,
    expires: Duration,
    /// When it first disappeared from a node.
    gone: Option<Duration>,
}

impl Holders {
    pub(super) fn of(
        keys: &[String],
        sightings: &[Sighting],
        log: &[LoggedCommand],
        majority: usize,
        ended: Duration,
    ) -> Self {
        let mut commands: HashMap<&[u8], Vec<&LoggedCommand>> = HashMap::new();
        for logged in log {
            logged
                .command
                .args()
                .iter()
                .for_each(|arg| commands.entry(arg).or_default().push(logged));
        }
        let (mut holders, mut names) = (Self::default(), HashMap::new());
        for token in tokens(sightings, ended) {
            // In a hash, the token is the first field.
            let field = token.value.split(|byte| *byte == b' ').next().unwrap_or_default();
            let own =
                commands.get(token.value).or(commands.get(field)).map_or(&[][..], Vec::as_slice);
            // A token may be the id of a job, which other commands have too.
            let key = keys[token.resource].as_bytes();
            let own: Vec<_> = own
                .iter()
                .copied()
                .filter(|it| it.command.args().iter().any(|arg| arg == key))
                .collect();
            names.insert((token.resource, token.value), holders.add(&token, &own, majority));
        }
        for Sighting { node, key, until: at, seen, .. } in sightings {
            let (owner, left) = match seen {
                Seen::Value { value, remaining } => {
                    (names.get(&(*key, &**value)).copied(), *remaining)
                }
                Seen::Nobody => (None, None),
                Seen::Withheld | Seen::Unreachable => continue,
            };
            let until = left.map_or(0, |left| nanos(*at + left));
            let what = What::Key { resource: small(*key), owner, until };
            holders.events.push(Event {
                time: nanos(*at),
                process: Process::Node(small(*node)),
                what,
            });
        }
        holders
    }

    pub(super) fn workers(&self) -> usize {
        self.workers.len().max(1)
    }

    /// Gives a token to a worker, and returns its name. `commands` are those with the token.
    fn add(
        &mut self,
        token: &Token<'_>,
        commands: &[&LoggedCommand],
        majority: usize,
    ) -> TokenName {
        let (resource, asked) = (token.resource, token.stored[0].1);
        let index = self.worker(commands.iter().map(|it| (it.node, it.connection)).min(), asked);
        self.workers[index].acquires += 1;
        let acquire = self.workers[index].acquires;
        let name = TokenName { client: small(index), acquire, attempt: 1 };
        let Some(Range { start, end }) = token.held(commands, majority) else { return name };
        if let Some(other) =
            self.workers.iter().position(|it| it.resource == resource && it.until > start)
        {
            let millis = start.as_millis();
            self.overlap.get_or_insert(format!(
                "Two holders: c{index} got r{resource} at {millis} ms, before c{other} had released it."
            ));
        }
        (self.workers[index].resource, self.workers[index].until) = (resource, end);
        let mut note =
            |at, what| self.events.push(Event { time: nanos(at), process: client_of(index), what });
        note(asked, What::Acquire { resource: small(resource), acquire });
        note(start, What::Granted { token: name, fence: 0, until: nanos(token.expires) });
        if end < token.expires {
            note(end, What::Release);
        }
        name
    }

    /// Finds or adds a worker with this connection that holds no lock at that time.
    fn worker(&mut self, connection: Option<(usize, usize)>, at: Duration) -> usize {
        let mut free = self.workers.iter().enumerate().filter(|(_, it)| it.until <= at);
        let any = free.clone().next().filter(|_| self.workers.len() >= MAX_WORKERS);
        if let Some((index, _)) = free.find(|(_, it)| it.connection == connection).or(any) {
            return index;
        }
        self.workers.push(Worker { connection, ..Worker::default() });
        self.workers.len() - 1
    }
}

impl Token<'_> {
    /// When its worker held the lock. `None` if it had no majority, or if the program uses this
    /// value for more than one acquire.
    fn held(&self, commands: &[&LoggedCommand], majority: usize) -> Option<Range<Duration>> {
        let (_, granted) = *self.stored.get(majority - 1)?;
        let is_reused =
            |(node, _): &(usize, _)| self.stored.iter().filter(|it| it.0 == *node).count() > 1;
        if self.stored.iter().any(is_reused) {
            return None;
        }
        // The last command is the release, unless it is the acquire. A client may repeat either.
        let last = commands.last()?.command.args();
        let release = commands.iter().position(|it| it.command.args() == last).filter(|it| *it > 0);
        let released = release.map(|it| commands[it].seen).filter(|it| *it > granted);
        let end = released.or(self.gone).map_or(self.expires, |it| it.min(self.expires));
        (granted < end).then_some(granted..end)
    }
}

/// Returns the values that were seen, in the order in which they appeared.
fn tokens(sightings: &[Sighting], ended: Duration) -> Vec<Token<'_>> {
    let (mut tokens, mut places, mut current) = (Vec::new(), HashMap::new(), HashMap::new());
    for it in sightings {
        let place = match &it.seen {
            Seen::Value { value, remaining } => {
                let place = *places.entry((it.key, value)).or_insert_with(|| {
                    tokens.push(Token { resource: it.key, value, ..Token::default() });
                    tokens.len() - 1
                });
                tokens[place].expires = remaining.map_or(ended, |left| it.at + left);
                Some(place)
            }
            Seen::Nobody => None,
            Seen::Withheld | Seen::Unreachable => continue,
        };
        let before = current.insert((it.node, it.key), place).flatten();
        if let Some(old) = before.filter(|_| before != place) {
            tokens[old].gone.get_or_insert(it.since);
        }
        if let Some(new) = place.filter(|_| before != place) {
            tokens[new].stored.push((it.node, it.until));
        }
    }
    tokens
}
