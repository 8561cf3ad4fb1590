// The hidden set-up that the rustdoc examples `include!`. It is not a module of the crate.
//
// The examples run on the fake. Without the feature `test-util`, they only compile.

use std::time::Duration;

type Done = Result<(), Box<dyn std::error::Error>>;

fn run(example: impl AsyncFnOnce(redlatch_wasm::Redlatch) -> Done) -> Done {
    redlatch_wasm::Redlatch::builder().in_memory().run(example)
}

fn any_node() -> redlatch_wasm::Upstash {
    redlatch_wasm::Upstash::new("https://lock.example.com", "secret")
}

/// Lets an example configure nodes and call `build` without connecting to those nodes.
trait InMemory {
    fn in_memory(self) -> FakeBuilder;
}

impl InMemory for redlatch_wasm::Builder {
    fn in_memory(self) -> FakeBuilder {
        FakeBuilder(self)
    }
}

struct FakeBuilder(redlatch_wasm::Builder);

impl FakeBuilder {
    fn build(self) -> Result<Self, redlatch_wasm::Error> {
        Ok(self)
    }

    fn run(self, example: impl AsyncFnOnce(redlatch_wasm::Redlatch) -> Done) -> Done {
        #[cfg(feature = "test-util")]
        {
            let (redlatch, fake) = self.0.build_fake()?;
            fake.block_on(example(redlatch))?;
        }
        Ok(())
    }
}
