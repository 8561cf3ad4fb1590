//! Measures what a lock costs a node in memory, and in its append-only file.
//!
//! Speed does not matter here, so every client runs behind its harness adapter.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use redlatch_harness::internal::{Adapter, Handle, Init, Options, folder};
use redlatch_harness::live::adapter::AdapterCommand;
use redlatch_harness::live::node::{Backend, Fsync, Node, Processes};

use crate::arena::{number, query};
use crate::report::table::Table;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Long enough that no lock expires during a measurement.
const TTL: Duration = Duration::from_secs(600);
/// The timeout of one call.
const PATIENCE: Duration = Duration::from_secs(60);

/// Measures each adapter with `locks` locks, and returns a table of bytes per lock.
pub(crate) async fn report(adapters: &[String], locks: u32) -> Result<String> {
    let folder = folder().ok_or("run it in the tree: harness/adapters is not here")?;
    let mut table =
        Table::new(&["client", "memory while held", "memory after release", "append-only file"]);

    for name in adapters {
        let command = AdapterCommand::load(&folder.join(name))?;
        command.install()?;

        let held = growth(&command, locks, Ending::Hold).await?;
        let released = growth(&command, locks, Ending::Release).await?;

        let per_lock = |bytes: f64| format!("{:.0}", bytes.max(0.0) / f64::from(locks));
        table.push(vec![
            command.library,
            per_lock(held.memory),
            per_lock(released.memory),
            per_lock(released.log),
        ]);
    }
    Ok(table.to_string())
}

/// What the client does with each lock.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Hold,
    Release,
}

/// The space that a node uses, in bytes.
struct Usage {
    memory: f64,
    log: f64,
}

/// Locks `locks` new names on a new server, and returns how much the server has grown.
async fn growth(command: &AdapterCommand, locks: u32, ending: Ending) -> Result<Usage> {
    let node = Processes::new().without_clocks().fsync(Fsync::Never).start(1)?.remove(0);
    // The harness turns AOF timestamps on, and latency histograms would count as the locks' memory.
    for setting in ["aof-timestamp-enabled", "latency-tracking"] {
        query::<()>(&node, &["CONFIG", "SET", setting, "no"])?;
    }

    let options = Options { max_ttl: TTL, ..Options::default() };
    let init = Init { nodes: vec![node.url()], client: "footprint".to_owned(), options };
    let (mut client, _) = Adapter::start(command, &init, PATIENCE).await?;

    // The first lock also loads the scripts.
    let first = acquire(&mut client, 0).await?;
    release(&mut client, &first).await?;

    let before = usage(&node)?;
    for order in 1..=locks {
        let lock = acquire(&mut client, order).await?;
        if ending == Ending::Release {
            release(&mut client, &lock).await?;
        }
    }
    let after = usage(&node)?;

    Ok(Usage { memory: after.memory - before.memory, log: after.log - before.log })
}

async fn acquire(client: &mut Adapter, order: u32) -> Result<Handle> {
    // A UUID has 36 characters.
    let name = format!("lock:order:{order:036}");
    let answer = client.acquire(&name, TTL, PATIENCE, PATIENCE).await?;
    Ok(answer.outcome.map_err(|failure| failure.to_string())?.handle)
}

async fn release(client: &mut Adapter, lock: &Handle) -> Result<()> {
    let answer = client.release(lock, PATIENCE).await?;
    Ok(answer.outcome.map_err(|failure| failure.to_string())?)
}

fn usage(node: &Arc<dyn Node>) -> Result<Usage> {
    let info: String = query(node, &["INFO", "memory", "persistence"])?;
    Ok(Usage { memory: number(&info, "used_memory"), log: number(&info, "aof_current_size") })
}
