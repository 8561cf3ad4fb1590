//! `redlatch-glue MODULE FOLDER` does what `wasm-bindgen --target web` does, so that the
//! `wasm-bindgen` CLI need not be installed.
//!
//! MODULE is a wasm module as cargo built it. FOLDER gets `core_bg.wasm`, `core.js`, `core.d.ts`
//! and `core_bg.wasm.d.ts`. It also gets `constants.ts`.

mod constants;

use std::error::Error;
use std::path::PathBuf;

use wasm_bindgen_cli_support::Bindgen;

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args_os().skip(1).map(PathBuf::from);
    let (Some(module), Some(folder), None) = (arguments.next(), arguments.next(), arguments.next())
    else {
        return Err("usage: redlatch-glue MODULE FOLDER".into());
    };
    // Use the target `web`: with the target `bundler`, bundlers cannot remove unused code. Omit the
    // default module path: every runtime loads a wasm module differently, so the caller passes it
    // in.
    Bindgen::new()
        .input_path(module)
        .out_name("core")
        .web(true)?
        .omit_default_module_path(true)
        .typescript(true)
        .remove_name_section(true)
        .remove_producers_section(true)
        .generate(&folder)?;
    std::fs::write(folder.join("constants.ts"), constants::source())?;
    Ok(())
}
