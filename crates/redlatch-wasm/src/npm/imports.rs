//! The JavaScript objects that the module calls.

use wasm_bindgen::prelude::*;

#[wasm_bindgen]
extern "C" {
    /// `TimeSource` of clock.ts.
    pub type TimeSource;
    #[wasm_bindgen(method)]
    pub fn date(this: &TimeSource) -> f64;
    #[wasm_bindgen(method)]
    pub fn performance(this: &TimeSource) -> f64;

    /// `Output` of wasm.ts.
    pub type Output;
    /// Passes a list of strings as JSON, which JavaScript reads much faster than one at a time.
    #[wasm_bindgen(method)]
    pub fn receive(this: &Output, json: &[u8]);

    /// `Steps` of recipes/shared.ts.
    pub type Steps;
    /// Passes the next step of a recipe: its kind, the delay before it, and up to three numbers.
    /// `Core::search_step` says what the numbers mean.
    #[wasm_bindgen(method)]
    pub fn step(this: &Steps, kind: i32, after: f64, first: f64, second: f64, third: f64);

    /// `LockLoop` of lock/loop.ts. As an `Output`, it receives the encoded arguments for the `send`
    /// calls that follow.
    #[wasm_bindgen(extends = Output)]
    pub type Loop;
    #[wasm_bindgen(method)]
    pub fn send(this: &Loop, id: u32, node: usize, op: u32, timeout: f64);
    /// Reads a job's key on the `nodes` in this bit mask, for `Core::sighting`.
    #[wasm_bindgen(method)]
    pub fn read(this: &Loop, read: u32, nodes: u32, timeout: f64);
    /// Sends a job's mark, whose arguments were passed before, for `Core::marked`.
    #[wasm_bindgen(method)]
    pub fn mark(this: &Loop, nodes: u32, timeout: f64, is_urgent: bool);
    /// Returns when the connection of the latest command to `node` has last replied, by
    /// `performance`, or a negative number: see `Session::note_progress`.
    #[wasm_bindgen(method, js_name = repliedAt)]
    pub fn replied_at(this: &Loop, node: usize) -> f64;
    /// Reports that a repeated command was withheld from a silent node.
    #[wasm_bindgen(method)]
    pub fn probe(this: &Loop, node: usize);
    /// Passes one node's response for the next event. Calls are made in node order.
    #[wasm_bindgen(method)]
    pub fn response(this: &Loop, vote: u32, remaining: f64, failure: &JsValue);
    /// Passes the fence and the token for the `Granted` event that follows. `fence` is 0 if the
    /// lock has none.
    #[wasm_bindgen(method)]
    pub fn lease(this: &Loop, fence: f64, token: &[u8]);
    #[wasm_bindgen(method)]
    pub fn event(this: &Loop, event: u32, time: f64);
    /// Reports a holder of this lock that has a different node list. `nodes` is the length of its
    /// list, and `common` is a bit mask of our nodes on which it holds the lock.
    #[wasm_bindgen(method, js_name = otherList)]
    pub fn other_list(this: &Loop, nodes: usize, common: u32);
    /// Reports that work has held this lock for an hour.
    #[wasm_bindgen(method, js_name = longHold)]
    pub fn long_hold(this: &Loop);
    #[wasm_bindgen(method, js_name = wakeAfter)]
    pub fn wake_after(this: &Loop, ms: f64);
    #[wasm_bindgen(method, js_name = afterInput)]
    pub fn after_input(this: &Loop, is_quiet: bool, is_over: bool, is_waiting: bool, slot_use: u32);
    /// Reports that a reply took at least `node_timeout` to arrive.
    #[wasm_bindgen(method, js_name = lateReply)]
    pub fn late_reply(this: &Loop, node_timeout: f64);
}
