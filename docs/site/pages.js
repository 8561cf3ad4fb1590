// The navigation of the website. Each page is a Markdown file of the repository.
export const sections = [
    {
        text: "Quick start",
        pages: [
            { text: "Shell", file: "docs/quick-start-shell.md" },
            { text: "JavaScript", file: "docs/quick-start-javascript.md" },
            { text: "Rust", file: "docs/quick-start-rust.md" },
            { text: "Rust on edge workers", file: "docs/quick-start-edge.md" },
            { text: "Your own transport", file: "docs/transports.md" },
            { text: "Embed the state machine", file: "docs/embedding.md" },
        ],
    },
    {
        text: "Use it",
        pages: [
            { text: "Recipes", file: "docs/recipes.md" },
            { text: "Edge workers", file: "docs/edge.md" },
            { text: "Node services", file: "docs/node-services.md" },
            { text: "Webhooks and queues", file: "docs/webhooks.md" },
            { text: "Unit tests without Redis", file: "docs/unit-tests.md" },
            { text: "Example: a web shop", file: "examples/service/README.md", name: "web-shop" },
            { text: "Waiting for a lock", file: "docs/waiting.md" },
            { text: "Errors and stuck locks", file: "docs/errors.md" },
            { text: "Limits and costs", file: "docs/limits.md" },
            { text: "Security", file: "SECURITY.md" },
            { text: "JavaScript API", file: "crates/redlatch-wasm/npm/README.md", name: "javascript-api" },
            { text: "Rust API", file: "crates/redlatch/README.md", name: "rust-api" },
            { text: "Upgrading", file: "docs/upgrading.md" },
            { text: "Changelog", file: "CHANGELOG.md" },
        ],
    },
    {
        text: "Operate it",
        pages: [
            { text: "Set up the nodes", file: "docs/guide.md" },
            { text: "Addresses", file: "docs/addresses.md" },
            { text: "Permissions", file: "docs/permissions.md" },
            { text: "Change the list of nodes", file: "docs/node-lists.md" },
            { text: "Metrics", file: "docs/metrics.md" },
            { text: "Servers and services", file: "docs/servers.md" },
        ],
    },
    {
        text: "Understand it",
        pages: [
            { text: "How it works", file: "docs/how-it-works.md" },
            { text: "FAQ", file: "docs/faq.md" },
            { text: "Scorecard", file: "docs/scorecard.md" },
            { text: "Scorecard for one server", file: "docs/scorecard-one-server.md" },
            { text: "Benchmarks", file: "docs/bench.md" },
            { text: "How do you know?", file: "docs/how-do-you-know.md" },
            { text: "The protocol", file: "docs/protocol.md" },
            { text: "The data on the nodes", file: "docs/format.md" },
            { text: "The proof", file: "docs/proof.md" },
        ],
    },
    {
        text: "Migrate from",
        pages: [
            { text: "node-redlock", file: "docs/migrating-from-node-redlock.md" },
            { text: "@upstash/lock", file: "docs/migrating-from-upstash-lock.md" },
            { text: "rslock", file: "docs/migrating-from-rslock.md" },
            { text: "Python, Ruby or Go", file: "docs/other-languages.md" },
            { text: "flock", file: "docs/migrating-from-flock.md" },
        ],
    },
    {
        text: "Test locks",
        pages: [
            { text: "Any lock client, on real servers", file: "docs/live.md" },
            { text: "Your own tests, while Redis fails", file: "docs/rehearse.md" },
            { text: "The harness in CI", file: "docs/ci.md" },
            { text: "Write an adapter", file: "docs/adapters.md" },
            { text: "Simulator and model checker", file: "docs/harness.md" },
        ],
    },
];
