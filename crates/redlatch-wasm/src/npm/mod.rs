//! The driver as the TypeScript of the npm package sees it: a client with numbered locks, which
//! calls back into one object per lock. All times are in milliseconds.
//!
//! The methods of [`host::Core`] are in [`locks`], [`nodes`], [`recipes`], [`restarts`] and
//! [`window`].

mod constants;
mod events;
mod host;
mod imports;
mod jobs;
mod locks;
mod names;
mod nodes;
mod problem;
mod recipes;
mod restarts;
mod settings;
mod values;
mod window;

#[global_allocator]
#[cfg(target_arch = "wasm32")]
static ALLOCATOR: talc::wasm::WasmDynamicTalc = talc::wasm::new_wasm_dynamic_allocator();

/// Traps on a panic, which is always a bug. JavaScript sees `RuntimeError: unreachable`. The
/// panic's message is left out, because including messages would double the module's size.
#[cfg(target_arch = "wasm32")]
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    core::arch::wasm32::unreachable()
}
