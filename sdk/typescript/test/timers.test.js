// These client suites mostly wait for TTLs and timeouts, so they run beside the others, in a process of their own.
import "./client/transport.js";
import "./client/leases.js";
import "./client/waiting.js";
import "./client/freeze.js";
