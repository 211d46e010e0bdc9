// One process runs these suites in order, so that they share a cluster.
import "./client/api.js";
import "./client/transport.js";
import "./client/leases.js";
import "./client/once.js";
import "./client/once-values.js";
import "./client/once-store.js";
import "./client/once-recovery.js";
import "./client/once-interrupts.js";
import "./client/fetch.js";
import "./client/retries.js";
import "./client/uploads.js";
import "./client/jobs.js";
import "./client/assignments.js";
import "./client/redeliveries.js";
import "./client/steps.js";
import "./client/finishing.js";
import "./client/failover.js";
