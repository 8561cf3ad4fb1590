// The hidden set-up that the rustdoc examples `include!`. It is not a module of the crate.
//
// The nodes are in memory. Without the feature `test-util`, the examples only compile.

use std::time::Duration;

type Done = Result<(), Box<dyn std::error::Error>>;

fn run(example: impl AsyncFnOnce(redlatch::Redlatch) -> Done) -> Done {
    #[cfg(feature = "test-util")]
    pollster::block_on(example(redlatch::Redlatch::fake()?.0))?;
    Ok(())
}

fn run_blocking(example: fn(redlatch::blocking::Redlatch) -> Done) -> Done {
    #[cfg(feature = "test-util")]
    example(redlatch::Redlatch::fake()?.0.into())?;
    Ok(())
}

/// Lets an example show URLs and `build`, without ever connecting to those URLs.
trait InMemory {
    fn in_memory(self) -> FakeBuilder;
}

impl InMemory for redlatch::Builder {
    fn in_memory(self) -> FakeBuilder {
        FakeBuilder(self)
    }
}

struct FakeBuilder(redlatch::Builder);

impl FakeBuilder {
    fn build(self) -> Result<redlatch::Redlatch, redlatch::Error> {
        #[cfg(feature = "test-util")]
        return Ok(self.0.build_fake()?.0);
        #[cfg(not(feature = "test-util"))]
        unreachable!("`run` skips the example");
    }
}
