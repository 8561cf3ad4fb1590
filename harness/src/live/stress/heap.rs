//! Measures the live heap memory of this process: allocated and not yet freed.
//!
//! Resident memory hides leaks: the allocator retains freed memory, and a leak can reuse that
//! memory for a long time before the process grows.

/// Returns the allocated bytes according to `mallinfo2`, or 0 if glibc is older than 2.33.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub(super) fn in_use() -> u64 {
    use std::ffi::{c_char, c_void};

    #[repr(C)]
    struct Mallinfo2 {
        arena: usize,
        ordblks: usize,
        smblks: usize,
        hblks: usize,
        hblkhd: usize,
        usmblks: usize,
        fsmblks: usize,
        uordblks: usize,
        fordblks: usize,
        keepcost: usize,
    }

    unsafe extern "C" {
        fn dlsym(handle: *mut c_void, symbol: *const c_char) -> *mut c_void;
    }

    // SAFETY: a null handle (`RTLD_DEFAULT`) searches all loaded objects, and the name is a
    // NUL-terminated string.
    let found = unsafe { dlsym(std::ptr::null_mut(), c"mallinfo2".as_ptr()) };
    if found.is_null() {
        return 0;
    }
    // SAFETY: glibc's `mallinfo2` takes no arguments, returns this struct, and can be called from
    // any thread.
    let info = unsafe {
        let mallinfo2: extern "C" fn() -> Mallinfo2 = std::mem::transmute(found);
        mallinfo2()
    };

    // The bytes in ordinary allocations, plus the bytes in large allocations that are mmapped.
    (info.uordblks + info.hblkhd) as u64
}

/// Returns 0, because heap usage cannot be measured on this platform.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub(super) fn in_use() -> u64 {
    0
}
