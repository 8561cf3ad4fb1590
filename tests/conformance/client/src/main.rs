//! Runs one operation of the conformance table with a Rust client.
//!
//! As a program it uses the native client, and as a wasm module the edge client. Both have the same
//! API, so they share the code. With `embedded=true`, the program uses an `Endpoint` instead.
//!
//! The arguments are `NAME=VALUE`, as in the table. The result is the outcome, and a message after
//! a space.

#[cfg(not(target_arch = "wasm32"))]
mod endpoint;
#[cfg(not(target_arch = "wasm32"))]
mod lease;
mod operation;

#[cfg(not(target_arch = "wasm32"))]
use redlatch as api;
#[cfg(target_arch = "wasm32")]
use redlatch_wasm as api;

/// Runs the operation natively. The work prints its fence, and reads from stdin how it ends.
#[cfg(not(target_arch = "wasm32"))]
fn main() {
    let arguments = operation::Arguments(std::env::args().skip(1).collect());
    let work = |fence: u64| {
        println!("working {fence}");
        std::io::stdin().lines().next().and_then(Result::ok).unwrap_or_default()
    };
    if arguments.has("embedded") {
        return println!("{}", endpoint::run(&arguments, work));
    }

    let builder = api::Redlatch::builder().connect_timeout(std::time::Duration::from_secs(60));
    let builder =
        arguments.time("nodeTimeout").into_iter().fold(builder, api::Builder::ask_timeout);
    let builder = arguments.all("node").fold(builder, |builder, url| builder.node(url));
    // The runtime for fred's tasks.
    let runtime = std::cell::LazyCell::new(|| tokio::runtime::Runtime::new().expect("a runtime"));
    let builder = arguments.all("fred").fold(builder, |builder, url| {
        let _context = runtime.enter();
        builder.transport(url, url.parse::<redlatch_example_fred::Fred>().expect("a URL"))
    });
    let work = async |fence: Option<u64>| work(fence.unwrap_or_default());
    let client = arguments.configure(builder).build();
    println!("{}", pollster::block_on(operation::run(client.clone(), &arguments, work)));
    if arguments.has("exits") {
        std::process::exit(0);
    }
    if let Ok(client) = client {
        pollster::block_on(client.shutdown());
    }
}

#[cfg(target_arch = "wasm32")]
fn main() {}

/// Runs the operation in wasm. `work` returns a promise of how the work ends.
#[cfg(target_arch = "wasm32")]
#[wasm_bindgen::prelude::wasm_bindgen]
pub async fn run(arguments: Vec<String>, work: js_sys::Function) -> String {
    let arguments = operation::Arguments(arguments);
    let token = arguments.all("token").next().unwrap_or_default();
    let nodes = arguments.all("node").map(|url| api::Upstash::new(url, token).insecure());
    let builder = nodes.fold(api::Redlatch::builder(), api::Builder::node);
    let work = async |fence: Option<u64>| {
        let fence = fence.unwrap_or_default().to_string().into();
        let promise = work.call1(&js_sys::global(), &fence).unwrap_or_default();
        let output = wasm_bindgen_futures::JsFuture::from(js_sys::Promise::resolve(&promise)).await;
        output.ok().and_then(|output| output.as_string()).unwrap_or_default()
    };
    operation::run(arguments.configure(builder).build(), &arguments, work).await
}
