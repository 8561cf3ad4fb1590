// Loaded with `node --import`, it stops another package's server from closing idle connections.
// That could lose a request which arrives at the same moment.
import { subscribe } from "node:diagnostics_channel";

subscribe("http.server.request.start", ({ server }) => {
    server.keepAliveTimeout = 0;
});
