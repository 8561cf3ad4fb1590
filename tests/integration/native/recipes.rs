//! Tests of the recipes on healthy nodes, for cases that the conformance table cannot express.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::pending;
use redlatch::{Error, Inspection, LockState, Loss, Problem, Redlatch};
use redlatch_tests::{Cluster, client_builder, eventually, in_virtual_time, unique_resource};

use crate::support::{FOREVER, builder, contended, endless, ends, turn_of, wait};

fn named_client(cluster: &Cluster, name: &str) -> Redlatch {
    builder(cluster).client_name(name).build().expect("a client")
}

async fn inspect(redlatch: &Redlatch, resource: &str) -> Inspection {
    redlatch.inspect(resource).await.expect("a name")
}

/// Waits until `count` clients wait for the lock.
async fn waiting(redlatch: &Redlatch, resource: &str, count: usize) -> Inspection {
    let what = format!("{count} clients wait for {resource}");
    eventually(&what, async || inspect(redlatch, resource).await.waiters.len() == count).await;
    inspect(redlatch, resource).await
}

// Lead.

#[tokio::test]
async fn a_leader_that_has_done_its_work_returns_it() {
    let cluster = Cluster::start(1);
    let redlatch = named_client(&cluster, "leader");
    let lead = redlatch.lead("role", endless(), pending(), async |lock| lock.is_valid());
    assert_eq!(ends(lead).await.expect("no error"), Some(true));
    let error = redlatch.lead("", FOREVER, pending(), async |_| ()).await.expect_err("no name");
    assert!(matches!(error, Error::Invalid(_)), "{error:?}");
    redlatch.shutdown().await;
    let error = redlatch.lead("role", FOREVER, pending(), async |_| ()).await.expect_err("closed");
    assert_eq!(error, Error::Closed);
}

// Semaphore.

#[tokio::test]
async fn clients_with_another_number_of_permits_are_reported() {
    let cluster = Cluster::start(1);
    let heard = Arc::new(Mutex::new(Vec::new()));
    let listener = heard.clone();
    let builder = client_builder().node(&cluster.urls()[0]).on_diagnostic(move |diagnostic| {
        listener.lock().expect("a list").push(diagnostic.problem.clone());
    });
    let redlatch = builder.build().expect("a client");
    drop(redlatch.semaphore("exports", 3).expect("permits").try_acquire(endless()).await);
    let permits = || cluster[0].query::<Option<String>>(&["GET", "exports#permits"]);
    eventually("it is written", async || permits().as_deref() == Some("3")).await;
    drop(redlatch.semaphore("exports", 5).expect("permits").try_acquire(endless()).await);
    let problem = Problem::OtherPermits { semaphore: "exports".into(), ours: 5, theirs: 3 };
    eventually("it is reported", async || heard.lock().expect("a list").contains(&problem)).await;
}

// The holder's name.

/// Waits for a held lock until the wait times out, and returns the error.
async fn refusal(redlatch: &Redlatch, resource: &str) -> Error {
    let wait = endless().wait(Duration::from_millis(100));
    redlatch.acquire(resource, wait).await.expect_err("it is taken")
}

#[test]
fn whoever_waited_in_vain_learns_who_holds_the_lock() {
    in_virtual_time(async {
        let cluster = Cluster::start(3);
        let (holder, other) =
            (named_client(&cluster, "exporter on worker-7"), named_client(&cluster, "other"));
        let resource = unique_resource("report");
        let guard = holder.acquire(&*resource, endless()).await.expect("a free lock");
        let named = async || {
            let error = refusal(&other, &resource).await;
            let Error::Contended { holder, .. } = &error else { panic!("{error:?}") };
            holder.as_ref().is_some_and(|holder| {
                let text = format!("lock {resource} is held by exporter on worker-7 for ");
                assert!(error.to_string().starts_with(&text), "{error}");
                holder.since.is_some()
            })
        };
        // The name is written in the background.
        eventually("the error names the holder", named).await;

        // Locks are not re-entrant.
        let text = refusal(&holder, &resource).await.to_string();
        assert!(text.contains("is held by this client, and expires in"), "{text}");

        let patient = wait(&other, &resource, endless().wait(FOREVER));
        let inspection = waiting(&holder, &resource, 1).await;
        assert_eq!(inspection.waiters, [Arc::<str>::from("other")]);
        assert_eq!(&*inspection.holder.expect("a name").name, "exporter on worker-7");
        guard.release().await.expect("a release");
        drop(turn_of(patient).await);
    });
}

#[tokio::test]
async fn an_anonymous_client_tells_nobody_its_name() {
    let cluster = Cluster::start(1);
    let anonymous = client_builder().node(&cluster.urls()[0]).anonymous().build();
    let anonymous = anonymous.expect("a client");
    let _guard = anonymous.acquire("job", endless()).await.expect("a free lock");
    let settings = || cluster[0].query::<Option<String>>(&["GET", "redlatch:settings"]);
    eventually("the client has introduced itself", async || settings().is_some()).await;
    assert_eq!(cluster[0].query::<Vec<String>>(&["KEYS", "redlatch:client:*"]), [""; 0]);
    assert_eq!(inspect(&named_client(&cluster, "other"), "job").await.holder, None);
}

// Revoke.

#[tokio::test]
async fn a_revoked_lock_is_lost_and_nobody_gets_it_before_its_lease_ends() {
    let cluster = Cluster::start(3);
    let (holder, operator) = (named_client(&cluster, "holder"), named_client(&cluster, "operator"));
    assert!(!operator.revoke("job").await.expect("a majority"), "there is nothing to revoke");

    let guard = cluster.granted(holder.acquire("job", endless())).await;
    assert!(operator.revoke("job").await.expect("a majority"));
    let state = inspect(&operator, "job").await.state;
    assert!(matches!(state, LockState::Revoked { remaining: Some(_) }), "{state:?}");
    contended(operator.try_acquire("job", endless()).await);
    assert!(guard.is_valid(), "nothing has told it");
    let error = guard.extend().await.expect_err("the nodes reject it");
    assert_eq!(error.loss(), Some(Loss::Rejected), "{error:?}");
    assert!(!guard.is_valid());
}

#[tokio::test]
async fn a_lock_that_is_revoked_now_goes_to_the_next_waiter_with_a_higher_fence() {
    let cluster = Cluster::start(3);
    let (holder, waiter) = (named_client(&cluster, "holder"), named_client(&cluster, "waiter"));
    let operator = named_client(&cluster, "operator");
    let old = cluster.granted(holder.acquire("job", endless())).await;
    let revoke = async {
        waiting(&operator, "job", 1).await;
        assert!(operator.revoke_now("job").await.expect("a majority"));
    };
    let acquire = waiter.acquire("job", endless().wait(FOREVER));
    let (new, ()) = ends(futures_util::future::join(acquire, revoke)).await;
    assert!(new.expect("the lock").fence() > old.fence());
}
