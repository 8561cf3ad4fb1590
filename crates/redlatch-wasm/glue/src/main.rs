//! `redlatch-glue MODULE FOLDER` does what `wasm-bindgen --target web` does, without a program to
//! install.
//!
//! MODULE is a wasm module as cargo built it. FOLDER gets `core_bg.wasm`, `core.js`, `core.d.ts`
//! and `core_bg.wasm.d.ts`. It also gets `batch.ts`, with what Node needs for batches: in the
//! module, edge workers would have to carry that, too. And it gets `defaults.ts`.

use std::error::Error;
use std::path::PathBuf;

use redlatch_core::wire::BATCH;
use redlatch_core::wire::batch::{KINDS, Kind};
use redlatch_core::{Drift, MAX_NODES, Retry, Ttl, lists};
use wasm_bindgen_cli_support::Bindgen;

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args_os().skip(1).map(PathBuf::from);
    let (Some(module), Some(folder), None) = (arguments.next(), arguments.next(), arguments.next())
    else {
        return Err("usage: redlatch-glue MODULE FOLDER".into());
    };
    // With the target `bundler`, bundlers cannot leave out what a program does not use. The caller
    // passes the module, because every runtime loads it in another way.
    Bindgen::new()
        .input_path(module)
        .out_name("core")
        .web(true)?
        .omit_default_module_path(true)
        .typescript(true)
        .remove_name_section(true)
        .remove_producers_section(true)
        .generate(&folder)?;
    std::fs::write(folder.join("batch.ts"), batch_source())?;
    std::fs::write(folder.join("defaults.ts"), defaults_source())?;
    Ok(())
}

/// The defaults and limits that npm/scripts/constants.js cannot read from the sources, in ms.
fn defaults_source() -> String {
    let (drift_ppm, min_margin) = Drift::DEFAULT.parts();
    let defaults = [
        ("DRIFT_PPM", drift_ppm.into()),
        ("MIN_MARGIN", min_margin.as_millis()),
        ("MAX_RETRY_DELAY", Retry::MAX_DELAY.as_millis()),
        ("MAX_TTL", Ttl::LIMIT.millis().into()),
        ("MAX_NODES", MAX_NODES as u128),
        ("LISTS_TIMEOUT", lists::TIMEOUT.as_millis()),
        ("LISTS_GRACE", lists::GRACE.as_millis()),
    ];
    defaults.map(|(name, value)| format!("export const {name} = {value};\n")).concat()
}

/// The scripts are ASCII, for which a string literal of Rust is also one of TypeScript.
fn batch_source() -> String {
    let kinds = KINDS.map(|Kind { letter, script, keys, args }| {
        let (letter, sha1) = (char::from(letter), script.sha1);
        let args: Vec<_> = args.iter().map(|arg| String::from_utf8_lossy(arg)).collect();
        format!("    {{ letter: {letter:?}, sha1: {sha1:?}, keys: {keys}, args: {args:?} }},\n")
    });
    format!(
        "// Made by redlatch-glue from the core. Do not edit.\n\n\
         export const BATCH_TEXT = {:?};\nexport const KINDS = [\n{}];\n",
        BATCH.text,
        kinds.concat()
    )
}
