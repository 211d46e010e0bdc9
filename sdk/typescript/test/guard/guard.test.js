// The suites run in one process, so that they share a PostgreSQL server.
import { after, afterEach, before, describe } from "node:test";
import { migrate } from "ringfence/guard";
import autocommit from "./suites/autocommit.js";
import batches from "./suites/batches.js";
import bodies from "./suites/bodies.js";
import caches from "./suites/caches.js";
import boundCommands from "./suites/bound-commands.js";
import cluster from "./suites/cluster.js";
import commitChecks from "./suites/commit-checks.js";
import commits from "./suites/commits.js";
import databases from "./suites/databases.js";
import defaults from "./suites/defaults.js";
import drivers from "./suites/drivers.js";
import effects from "./suites/effects.js";
import endpoints from "./suites/endpoints.js";
import furtherActions from "./suites/further-actions.js";
import history from "./suites/history.js";
import inputs from "./suites/inputs.js";
import joins from "./suites/joins.js";
import keys from "./suites/keys.js";
import lateTasks from "./suites/late-tasks.js";
import lookupRoutes from "./suites/lookup-routes.js";
import lookups from "./suites/lookups.js";
import mcpServers from "./suites/mcp-servers.js";
import migrations from "./suites/migrations.js";
import mounts from "./suites/mounts.js";
import nesting from "./suites/nesting.js";
import operations from "./suites/operations.js";
import outages from "./suites/outages.js";
import parameters from "./suites/parameters.js";
import people from "./suites/people.js";
import positions from "./suites/positions.js";
import protectedTables from "./suites/protected-tables.js";
import replays from "./suites/replays.js";
import resources from "./suites/resources.js";
import responses from "./suites/responses.js";
import routes from "./suites/routes.js";
import sequelize from "./suites/sequelize.js";
import sharing from "./suites/sharing.js";
import startup from "./suites/startup.js";
import summaries from "./suites/summaries.js";
import tags from "./suites/tags.js";
import transactions from "./suites/transactions.js";
import typeorm from "./suites/typeorm.js";
import undeclared from "./suites/undeclared.js";
import vectors from "./suites/vectors.js";
import versions from "./suites/versions.js";
import { postgres, reopenRoutes } from "./support/postgres.js";
import { TABLE } from "./support/service.js";

describe("guard", { timeout: 900_000 }, () => {
  before(async () => {
    await postgres.start();
    await migrate(postgres.pool);
    await postgres.pool.query(TABLE);
  });
  afterEach(() => reopenRoutes());
  after(() => postgres.close());

  const requests = [
    transactions,
    batches,
    versions,
    replays,
    nesting,
    routes,
    mounts,
    bodies,
    inputs,
    boundCommands,
    parameters,
    lookups,
    lookupRoutes,
    responses,
    effects,
    history,
    outages,
    protectedTables,
    joins,
    databases,
    autocommit,
    tags,
    drivers,
    commits,
    caches,
    lateTasks,
    sharing,
    people,
    undeclared,
    resources,
    furtherActions,
    positions,
    commitChecks,
    summaries,
    sequelize,
    typeorm,
    defaults,
    operations,
    endpoints,
    mcpServers,
  ];
  for (const suite of [vectors, ...requests, startup, keys, migrations, cluster]) describe(suite.name, suite);
});
