//! The Rust code that the README and the recipes show or link to runs on real servers.

use std::sync::OnceLock;
use std::time::Duration;

use redlatch::Options;
use redlatch_core::wire::Dialect;
use redlatch_core::{Quorum, Retry};
use redlatch_tests::{Cluster, eventually};

#[path = "../../crates/redlatch/examples/report.rs"]
#[expect(dead_code, reason = "the example's own entry point reads the environment")]
mod example;

#[path = "../../crates/redlatch/examples/recipes.rs"]
#[expect(dead_code, reason = "the example's own entry point reads the environment")]
mod recipes;

#[path = "../../crates/redlatch/examples/using.rs"]
#[expect(dead_code, reason = "the example's own entry point reads the environment")]
mod using;

#[rustfmt::skip]
async fn first_code_block() -> Result<(), Box<dyn std::error::Error>> {

let redlatch = Redlatch::builder().node("redis://localhost").key_prefix("lock:").build()?;

redlatch.using("nightly-report", Duration::from_secs(30), async |lock| {
    if let Some(fence) = lock.fence() {
        println!("fence {fence}");
    }
}).await?;

Ok(())
}

/// The server to use instead of the address in the README.
static SERVER: OnceLock<String> = OnceLock::new();

/// Stands in for the real type in [`first_code_block`].
struct Redlatch;

impl Redlatch {
    fn builder() -> Self {
        Self
    }

    fn node(self, _: &str) -> redlatch::Builder {
        redlatch::Redlatch::builder().node(SERVER.get().expect("the test has started it"))
    }
}

#[tokio::test]
async fn the_first_code_block_runs() {
    let (_, block) = include_str!("../../README.md").split_once("```rust\n").unwrap();
    let (block, _) = block.split_once("```").unwrap();
    assert!(include_str!("readme.rs").contains(block), "copy the block into first_code_block");
    let of_crate = include_str!("../../crates/redlatch/README.md");
    assert!(of_crate.contains(block), "copy the block into the README of the crate");

    let cluster = Cluster::start(1);
    SERVER.set(cluster[0].url()).unwrap();
    first_code_block().await.unwrap();
    assert!(cluster[0].query::<bool>(&["EXISTS", "redlatch:fence:{lock:nightly-report}"]));
    cluster.freed("lock:nightly-report").await;
}

#[test]
fn the_loop_is_a_doctest_of_the_core() {
    let (_, block) = include_str!("../../README.md").split_once("```rust\nloop").unwrap();
    let (block, _) = block.split_once("```").unwrap();
    let rustdoc = include_str!("../../crates/redlatch-core/src/lib.rs").replace("//! ", "");
    assert!(rustdoc.contains(block), "copy the block into the core's first page");
}

#[test]
fn the_table_of_pages_lists_every_page() {
    let table = include_str!("../../docs/README.md");
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs")).unwrap() {
        let link = format!("({})", file.unwrap().file_name().display());
        assert!(
            !link.ends_with(".md)") || link == "(README.md)" || table.contains(&link),
            "{link}"
        );
    }
}

#[tokio::test]
async fn the_example_program_runs() {
    let cluster = Cluster::start(5);
    example::report(&cluster.urls().join(",")).await.unwrap();
    cluster.freed("lock:report").await;
}

/// Checks that a page has `count` Rust blocks, and that `code` contains each of them.
fn assert_blocks(page: &str, count: usize, code: &str) {
    let blocks = page.split("```rust\n").skip(1);
    let blocks: Vec<_> = blocks.filter_map(|rest| Some(rest.split_once("```")?.0)).collect();
    assert_eq!(blocks.len(), count);

    let unindented = |code: &str| code.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    for block in blocks {
        assert!(
            unindented(code).contains(&unindented(block)),
            "copy this into the example:\n{block}"
        );
    }
}

#[tokio::test]
async fn the_page_on_using_a_lock_runs() {
    let code = include_str!("../../crates/redlatch/examples/using.rs");
    assert_blocks(include_str!("../../docs/using.md"), 9, code);

    let cluster = Cluster::start(1);
    let builder = redlatch_tests::client_builder().nodes(cluster.urls());
    using::run(&builder.build().unwrap()).await.unwrap();
    cluster.freed("report").await;
}

/// `tests/promises/test_manual.py` checks the names in the reference.
#[test]
fn the_reference_has_the_defaults_of_the_code() {
    let config = Options::new(Duration::from_secs(100)).config(Quorum::of(1).unwrap()).unwrap();
    let (least, most) = (Retry::MIN_DELAY.as_millis(), Retry::MAX_DELAY.as_millis());
    let drift_ms = 100_000 - config.validity().as_millis();

    for words in [
        format!("| wait | {} s", Options::WAIT.as_secs()),
        format!("| {least} to {most} ms |"),
        format!(
            "with a warning after {} h;",
            redlatch_core::internal::settings::LONG_HOLD.as_secs() / 3600
        ),
        format!(" to {} ms; over HTTP", config.node_timeout().as_millis()),
        format!("must have left | {} |", config.min_validity().as_millis()),
        format!("| {} % of the ttl plus {} ms |", drift_ms / 1000, drift_ms % 1000),
        format!("keep a fence | {} min |", Dialect::FENCE_RETENTION.as_secs() / 60),
    ] {
        assert!(include_str!("../../docs/reference.md").contains(&words), "{words}");
    }
}

#[test]
fn the_limits_that_the_docs_repeat_are_those_of_the_code() {
    use redlatch_core::MAX_NODES;
    use redlatch_core::internal::wire::batch;
    use redlatch_core::internal::{connecting, load, names, recipes, settings};
    use redlatch_core::wire::Keys;

    let grouped = |number: usize| format!("{},{:03}", number / 1_000, number % 1_000);
    let attempts = load::MAX_ATTEMPTS_IN_FLIGHT;
    let (name, lingering) = (grouped(Keys::MAX_NAME), grouped(load::MAX_LINGERING));
    let in_worker = load::MAX_OPEN_REQUESTS * load::MAX_PIPELINE;
    let elsewhere = grouped(load::MAX_FULL_REQUESTS * load::MAX_PIPELINE);

    let limits = [
        format!("| nodes | 1 to {MAX_NODES} |"),
        format!("| 1 to {name} bytes"),
        format!("| resources in one lock | {},", Keys::MAX),
        format!("| permits of a semaphore | {} |", recipes::semaphore::MAX_PERMITS),
        format!("its turn within {} ms", names::RESERVATION_MS),
        format!("block new readers for up to {} s", names::PLACE_MS / 1_000),
        format!("at most {attempts} acquires in flight"),
        format!("`Overloaded` after {} min", load::MAX_ADMISSION.as_secs() / 60),
    ];
    let of_edge = [
        format!("up to {attempts} attempts in flight"),
        format!("up to {lingering} finished locks"),
        format!("{in_worker} pending commands for each node, and other runtimes {elsewhere}"),
    ];
    let of_connect = [
        format!("holds no lock for {} s", connecting::WORKER_IDLE.as_secs()),
        format!("if {} other invocations", connecting::WORKER_INVOCATIONS),
    ];
    let of_options = [
        format!("Default: {} s", settings::WAIT.as_secs()),
        format!("about {} requests", settings::MAX_REQUESTS),
        format!("at least every {} s", settings::MAX_POLL_DELAY.as_secs()),
    ];
    let of_problems = [
        format!("takes 1 to {} resources", Keys::MAX),
        format!("must have 1 to {} bytes", Keys::MAX_NAME),
    ];
    let of_builder =
        [format!("up to {} commands", batch::MAX_LEN), format!("up to {lingering} finished locks")];

    for (file, phrases) in [
        ("docs/limits.md", &limits[..]),
        ("crates/redlatch-wasm/npm/src/index.ts", &of_edge),
        ("crates/redlatch-wasm/src/lib.rs", &of_edge),
        ("crates/redlatch-wasm/npm/src/connect.ts", &of_connect),
        ("crates/redlatch-wasm/npm/src/base/options.ts", &of_options),
        ("crates/redlatch-wasm/npm/src/base/problem.ts", &of_problems),
        ("crates/redlatch/src/builder.rs", &of_builder),
        ("crates/redlatch-core/src/embed/endpoint.rs", &[format!("to {attempts} attempts")]),
    ] {
        let path = format!("{}/../{file}", env!("CARGO_MANIFEST_DIR"));
        let source = std::fs::read_to_string(path).expect(file);
        let words = source.split_whitespace().filter(|it| !["*", "///", "//!"].contains(it));
        let text = words.collect::<Vec<_>>().join(" ");
        for phrase in phrases {
            assert!(text.contains(phrase), "{file} does not say: {phrase}");
        }
    }
}

#[tokio::test]
async fn the_recipes_run() {
    let code = include_str!("../../crates/redlatch/examples/recipes.rs");
    assert_blocks(include_str!("../../docs/recipes.md"), 5, code);

    let cluster = Cluster::start(3);
    let observer =
        cluster.urls().iter().fold(redlatch::Redlatch::builder(), |it, url| it.node(url.as_str()));
    let observer = observer.key_prefix("lock:").build().unwrap();
    // The leader keeps working until it is asked to stop.
    let leads = eventually("it leads", async || {
        observer.inspect("scheduler").await.unwrap().holder.is_some()
    });
    let nodes = cluster.urls().join(",");
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let stopping = async {
        leads.await;
        stop.send(())
    };
    let running = recipes::run(&nodes, async { stopped.await.unwrap() });
    tokio::join!(running, stopping).0.unwrap();
    cluster.freed("lock:scheduler").await;
}

/// `just check-edge`, a stage of the gate, type-checks the example for wasm.
#[test]
fn the_page_on_edge_rust_shows_its_example() {
    let quick_start = include_str!("../../examples/worker-rs/examples/quick_start.rs");
    let guide = include_str!("../../examples/worker-rs/examples/guide.rs");
    assert_blocks(include_str!("../../docs/edge-rust.md"), 2, &[quick_start, guide].concat());
}

/// Clippy builds the example.
#[test]
fn the_quick_start_is_an_example() {
    let (_, block) = include_str!("../../docs/quick-start.md").split_once("```rust\n").unwrap();
    let code = include_str!("../../crates/redlatch/examples/quick_start.rs");
    let (_, code) = code.split_once("\n\n").unwrap();
    assert_eq!(block.split_once("```").unwrap().0, code);
}
