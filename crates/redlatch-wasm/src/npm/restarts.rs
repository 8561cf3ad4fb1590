//! The methods with which JavaScript reports the servers behind its connections (R23).

use redlatch_core::{NodeId, ServerStart};
use wasm_bindgen::prelude::*;

use super::host::{Core, Js};
use super::values::{bits, duration, millis};
use crate::driver::Driver;

#[wasm_bindgen]
impl Core {
    /// Records a node's replies to `INFO server` and `INFO persistence`, which are `age` ms old.
    /// Returns `true` if the server may have restarted.
    ///
    /// `failures` is for [`ServerStart::denied`], and `restarted` for [`ServerStart::restarted`].
    /// Each is negative if it does not apply.
    #[expect(clippy::too_many_arguments, reason = "an object would need more glue")]
    pub fn note_server(
        &self,
        node: usize,
        server: &[u8],
        persistence: &[u8],
        age: f64,
        failures: f64,
        restarted: f64,
        has_sentinels: bool,
    ) -> bool {
        let Some(node) = NodeId::new(node) else { return false };
        let denied = (failures >= 0.0).then(|| ServerStart::denied(failures as u64));
        let Some(start) = ServerStart::of(server, persistence).or(denied) else { return false };
        let start = if has_sentinels { start.behind_sentinels() } else { start };
        let start = if restarted >= 0.0 { start.restarted(duration(restarted)) } else { start };

        let now = self.0.now();
        self.0.list.borrow_mut().note_server(now, node, start.aged(duration(age)))
    }

    /// Tells the locks that rely on `node` of its restart.
    pub fn handle_restart(&self, node: usize) {
        let Some(node) = NodeId::new(node) else { return };
        for driver in self.0.locks().filter(|driver| self.watches(driver, node)) {
            let now = driver.begin_input();
            driver.session().handle_restart(now, node);
            driver.run();
        }
    }

    /// As [`NodeList::postponement`](redlatch_core::NodeList::postponement).
    pub fn postponement(&self, elapsed: f64) -> f64 {
        let now = self.0.now();
        millis(self.0.list.borrow().postponement(now, duration(elapsed)))
    }

    /// Returns `true` if a lock needs a connection to this node, to notice its restart.
    pub fn is_watched(&self, node: usize) -> bool {
        NodeId::new(node).is_some_and(|node| self.0.locks().any(|it| self.watches(&it, node)))
    }

    /// Returns the delay before the next try to reconnect to a watched node.
    pub fn reconnect_delay(&self, node: usize) -> f64 {
        let now = self.0.now();
        self.0.reconnects.borrow_mut().get_mut(node).map_or(0.0, |it| millis(it.next_delay(now)))
    }

    /// Returns a bit mask of the restarted nodes, if they have made a lock's latest attempt fail.
    pub fn restarted(&self, lock: usize) -> u32 {
        let veto = self.0.lock(lock).and_then(|driver| driver.session().veto());
        veto.map_or(0, |veto| bits(veto.restarted))
    }
}

impl Core {
    fn watches(&self, driver: &Driver<Js>, node: NodeId) -> bool {
        driver.session().watched(self.0.clock.latest(), &self.0.list.borrow()).contains(node)
    }
}
