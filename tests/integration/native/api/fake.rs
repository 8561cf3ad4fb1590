//! Runs the same random steps on `Redlatch::fake` and on Redis, and compares the results.

use fastrand::Rng;
use redlatch::{Error, Guard, LockState, NodeState, Redlatch};
use redlatch_tests::Cluster;

use crate::support::{FOREVER, HOUR, client, endless, patient, turn_of, wait};

/// The locks under test: two single resources, both together, and a name that cannot have a fence.
const SUBJECTS: [&[&str]; 4] = [&["{a}:1"], &["{a}:2"], &["{a}:1", "{a}:2"], &["a}b"]];
const STEPS: usize = 400;

/// The part of a step's result that must be the same for the fake and for Redis.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    /// Whether the fence, if any, is larger than all earlier fences of the lock's resources.
    Granted(Option<bool>),
    Refused {
        tells_when: bool,
    },
    Invalid,
    Extended(bool),
    Released(bool),
    /// Whether a majority holds the lock, and how many nodes have a fence.
    Seen {
        held: bool,
        fences: usize,
    },
    Nothing,
}

/// A client under test, with the locks that it holds.
struct TestClient {
    redlatch: Redlatch,
    held: Vec<(usize, Guard)>,
    /// The largest fence so far of each resource.
    fences: [u64; 2],
}

impl TestClient {
    fn new(redlatch: Redlatch) -> Self {
        Self { redlatch, held: Vec::new(), fences: [0; 2] }
    }

    async fn step(&mut self, dice: &mut Rng) -> Outcome {
        let (action, subject, fenced) =
            (dice.usize(..8), dice.usize(..SUBJECTS.len()), dice.usize(..3));
        let which = dice.usize(..self.held.len().max(1));
        match action {
            0..=3 => self.acquire(subject, fenced > 0).await,
            4 => match self.held.get(which) {
                Some((_, guard)) => Outcome::Extended(guard.extend().await.is_ok()),
                None => Outcome::Nothing,
            },
            5 | 6 if which < self.held.len() => {
                let (_, guard) = self.held.remove(which);
                Outcome::Released(guard.release().await.is_ok())
            }
            _ => self.look(subject).await,
        }
    }

    async fn acquire(&mut self, subject: usize, fenced: bool) -> Outcome {
        let options = patient();
        let options = if fenced { options } else { options.without_fence() };
        match self.redlatch.try_acquire(SUBJECTS[subject].to_vec(), options).await {
            Ok(guard) => {
                let grows = guard.fence().map(|fence| self.note(subject, fence));
                self.held.push((subject, guard));
                Outcome::Granted(grows)
            }
            Err(Error::Contended { retry_after, .. }) => {
                Outcome::Refused { tells_when: retry_after.is_some() }
            }
            Err(Error::Invalid(_)) => Outcome::Invalid,
            Err(error) => panic!("{error}"),
        }
    }

    /// Records a fence, and returns whether it is larger than all earlier fences.
    fn note(&mut self, subject: usize, fence: u64) -> bool {
        let resources: &[usize] = [&[0][..], &[1], &[0, 1], &[]][subject];
        let is_larger = resources.iter().all(|&resource| fence > self.fences[resource]);
        for &resource in resources {
            self.fences[resource] = fence;
        }
        is_larger
    }

    async fn look(&self, subject: usize) -> Outcome {
        let inspection = self.redlatch.inspect(SUBJECTS[subject].to_vec()).await.expect("names");
        let fence_of = |state: &NodeState| match state {
            NodeState::Free { fence } | NodeState::Held { fence, .. } => *fence,
            other => panic!("{other:?}"),
        };
        let sightings = inspection.nodes.iter();
        let fences =
            sightings.filter_map(|node| fence_of(node.state.as_ref().expect("an answer"))).count();
        Outcome::Seen { held: matches!(inspection.state, LockState::Held { .. }), fences }
    }
}

#[tokio::test]
async fn the_nodes_of_a_fake_answer_as_redis_does() {
    for seed in [1, 2, 3] {
        let cluster = Cluster::start(3);
        let (fake, _commands) = Redlatch::fake().expect("a fake");
        let mut real = TestClient::new(client(&cluster));
        // A node that is not connected yet, or that still needs a script's source, would execute a
        // step only after the step is over.
        for (node, loaded) in real.redlatch.load_scripts().await {
            loaded.unwrap_or_else(|error| panic!("{node}: {error}"));
        }
        let mut fake = TestClient::new(fake);
        let mut dice = (Rng::with_seed(seed), Rng::with_seed(seed));
        let (mut grants, mut refusals) = (0, 0);
        for step in 0..STEPS {
            let expected = real.step(&mut dice.0).await;
            let outcome = fake.step(&mut dice.1).await;
            assert_eq!(outcome, expected, "seed {seed}, step {step}");
            grants += usize::from(matches!(outcome, Outcome::Granted(_)));
            refusals += usize::from(matches!(outcome, Outcome::Refused { .. }));
            assert_ne!(outcome, Outcome::Granted(Some(false)), "seed {seed}, step {step}");
        }
        assert!(grants > STEPS / 20 && refusals > STEPS / 20, "{grants} and {refusals}");
    }
}

/// R18. Without a notification, a waiter would retry only after an hour.
#[tokio::test]
async fn the_nodes_of_a_fake_call_those_who_wait() {
    const WAITERS: usize = 4;
    let (redlatch, _commands) = Redlatch::fake().expect("a fake");
    let guard = redlatch.acquire("job", endless()).await.expect("a free lock");
    let options = endless().wait(10 * HOUR).retry_delay(HOUR, HOUR);
    let waiting: Vec<_> = (0..WAITERS).map(|_| wait(&redlatch, "job", options.clone())).collect();
    // Lets each waiter make its first attempt.
    tokio::task::yield_now().await;
    redlatch.try_acquire("job", FOREVER).await.expect_err("it is taken");
    guard.release().await.expect("a release");
    let turn = async |waiting| turn_of(waiting).await.release().await.expect("a release");
    futures_util::future::join_all(waiting.into_iter().map(turn)).await;
}
