//! R19: many readers, or one writer.

use std::time::Duration;

use futures_util::future::join_all;
use redlatch::{Error, Guard, LockState, Redlatch};
use redlatch_core::internal::wire::{RELEASE, SHARED};
use redlatch_tests::{Cluster, Fault, client_builder, eventually, in_virtual_time};
use tokio::time::sleep;

use crate::support::{FOREVER, Nodes, connected, endless, runs, start, turn_of, wait};

const QUEUE: &str = "redlatch:queue:{db}";

async fn one_node() -> (Cluster, Redlatch) {
    let (cluster, redlatch) = start(1);
    connected(&redlatch).await;
    (cluster, redlatch)
}

async fn read(redlatch: &Redlatch) -> Result<Guard, Error> {
    redlatch.try_acquire("db", endless().shared()).await
}

async fn wanted(cluster: &Cluster) {
    let mark = || cluster[0].query::<Option<String>>(&["ZSCORE", QUEUE, "?"]);
    eventually("a writer waits", async || mark().is_some()).await;
}

#[tokio::test]
async fn readers_share_a_higher_fence_and_keep_everybody_else_out_until_the_last_has_left() {
    let (cluster, redlatch) = one_node().await;
    let writer = redlatch.acquire("db", endless()).await.unwrap();
    let written = writer.fence();
    assert!(read(&redlatch).await.unwrap_err().is_contended());
    writer.release().await.unwrap();
    let readers = [read(&redlatch).await.unwrap(), read(&redlatch).await.unwrap()];
    let shared = readers[0].fence();
    assert!(shared > written);
    for reader in readers {
        assert_eq!(reader.fence(), shared);
        assert!(redlatch.try_acquire("db", endless()).await.unwrap_err().is_contended());
        assert_eq!(cluster[0].query::<Option<String>>(&["SET", "db", "theirs", "NX"]), None);
        assert!(matches!(redlatch.inspect("db").await.unwrap().state, LockState::Shared { .. }));
        // The CLI hands a lease over like this, through a lease file.
        let adopted = redlatch.adopt(&reader.into_parts().unwrap(), &endless()).unwrap();
        adopted.extend().await.unwrap();
        adopted.release().await.unwrap();
    }
    assert_eq!(cluster[0].query::<u8>(&["EXISTS", "db", QUEUE, "redlatch:readers:{db}"]), 0);
    assert!(redlatch.try_acquire("db", endless()).await.unwrap().fence() > shared);
}

/// R19. The snapshot has the fence of a writer, or the fence of readers.
#[test]
fn a_reader_comes_after_a_writer_whose_fence_the_node_has_lost() {
    for older in [endless(), endless().shared()] {
        in_virtual_time(async {
            let (cluster, redlatch) = one_node().await;
            cluster.release(redlatch.acquire("db", older).await.unwrap()).await;
            cluster.command(&["SAVE"]);
            let writer = redlatch.acquire("db", endless()).await.unwrap();
            let written = writer.fence();
            cluster.release(writer).await;

            cluster[0].restart();
            assert_eq!(cluster[0].query::<u8>(&["EXISTS", "redlatch:fence:{db}"]), 1);
            sleep(Duration::from_millis(1_500)).await;
            let reader = redlatch.acquire("db", endless().shared()).await.unwrap();
            assert!(reader.fence() > written, "{:?} after {written:?}", reader.fence());
        });
    }
}

#[tokio::test]
async fn a_waiting_writer_comes_before_new_readers_and_these_come_together() {
    let (cluster, redlatch) = one_node().await;
    let polling = client_builder().node(cluster[0].url()).plain().build().unwrap();
    for client in [&redlatch, &polling] {
        let first = read(&redlatch).await.unwrap();
        let writer = wait(client, "db", endless().wait(FOREVER));
        wanted(&cluster).await;
        assert!(read(&redlatch).await.unwrap_err().is_contended());
        let readers: Vec<_> =
            (0..20).map(|_| wait(&redlatch, "db", endless().wait(FOREVER).shared())).collect();
        eventually("they wait", async || {
            redlatch.inspect("db").await.unwrap().waiters.len()
                >= 20 + usize::from(std::ptr::eq(client, &redlatch))
        })
        .await;
        first.extend().await.unwrap();
        first.release().await.unwrap();
        let writer = turn_of(writer).await;
        assert!(readers.iter().all(|reader| !reader.is_finished()));
        writer.release().await.unwrap();
        join_all(readers.into_iter().map(turn_of)).await;
        eventually("all have released it", async || redlatch.is_idle()).await;
    }
}

/// R18. Otherwise the second reader would join the first, and the writer would wait for both.
#[test]
fn a_slow_answer_does_not_put_a_reader_ahead_of_a_waiting_writer() {
    in_virtual_time(async {
        let (nodes, redlatch) = Nodes::with_client(1).await;
        let first = read(&redlatch).await.unwrap();
        let writer = wait(&redlatch, "db", endless().wait(FOREVER));
        wanted(&nodes.servers).await;

        let slow = nodes.inject(|| runs(SHARED).nth(1), Fault::HoldReply);
        let reader = wait(&redlatch, "db", endless().wait(FOREVER).shared());
        sleep(Duration::from_millis(400)).await;
        slow[0].release();
        sleep(Duration::from_secs(2)).await;
        assert!(slow[0].struck() == 1 && !reader.is_finished());

        first.release().await.unwrap();
        turn_of(writer).await.release().await.unwrap();
        turn_of(reader).await.release().await.unwrap();
    });
}

#[test]
fn a_writer_that_polls_does_not_hand_the_lock_to_readers_when_it_cleans_up() {
    in_virtual_time(async {
        let (cluster, redlatch) = one_node().await;
        let token = format!("{:040}", 2);
        let clean_up =
            || cluster[0].command(&["EVAL", RELEASE.text, "2", "db", QUEUE, &token, "1"]);
        let first = read(&redlatch).await.unwrap();
        clean_up();
        let _reader = wait(&redlatch, "db", endless().wait(FOREVER).shared());
        eventually("it waits", async || redlatch.inspect("db").await.unwrap().waiters.len() == 1)
            .await;
        first.release().await.unwrap();
        clean_up();
        assert_eq!(cluster[0].query::<u8>(&["EXISTS", "db"]), 0);
    });
}

#[tokio::test]
async fn a_reader_that_is_gone_blocks_writers_for_its_own_ttl_only() {
    let (cluster, redlatch) = one_node().await;
    let long = read(&redlatch).await.unwrap();
    let short = endless().shared().ttl(Duration::from_secs(60));
    redlatch.acquire("db", short).await.unwrap().into_parts().unwrap();
    assert!(cluster[0].query::<u32>(&["TTL", "db"]) > 60);
    long.release().await.unwrap();
    assert!(cluster[0].query::<u32>(&["TTL", "db"]) <= 60);
}

#[tokio::test]
async fn revoked_readers_do_not_come_back_with_new_ones() {
    let (_cluster, redlatch) = one_node().await;
    let readers = [read(&redlatch).await.unwrap(), read(&redlatch).await.unwrap()];
    assert!(redlatch.revoke_now("db").await.unwrap());
    let _new = read(&redlatch).await.unwrap();
    for reader in readers {
        assert!(matches!(reader.extend().await, Err(Error::Lost { .. })));
    }
}

#[tokio::test]
async fn what_cannot_be_shared_is_refused() {
    let (_cluster, redlatch) = one_node().await;
    let shared = || endless().shared().without_fence();
    for error in [
        redlatch.acquire(["{a}1", "{a}2"], shared()).await.unwrap_err(),
        redlatch.acquire("a}b", shared()).await.unwrap_err(),
    ] {
        assert!(
            matches!(error, Error::Invalid(_)) && error.to_string().contains("shared"),
            "{error}"
        );
    }
}
