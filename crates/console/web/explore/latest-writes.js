// The latest writes to a resource, from the receipts of its service.

import { Section } from "../components/layout.js";
import { RunLink } from "../components/links.js";
import { Loaded } from "../components/states.js";
import { Table } from "../components/table.js";
import { Text } from "../components/text.js";
import { Time } from "../components/time.js";
import { useApi } from "../lib/poll.js";
import { urls } from "../lib/router.js";
import { hasRole } from "../lib/session.js";
import { html } from "../lib/ui.js";
import { RECEIPT, version } from "./records.js";
import { describeWritten } from "./written.js";

/**
 * @typedef {{at: string, run?: string, job?: string, action?: string, changed_fields?: string[], version?: string,
 *   change?: import("./types.js").WrittenResource}} Write
 */

const COUNT = 10;
/** Each poll reads the journal. */
const INTERVAL_MS = 15_000;

/** @param {Write} write */
const describeChange = ({ change, changed_fields: fields = [] }) =>
  change ? describeWritten({ ...change, version: null }) : fields.join(", ");

/** @type {{label: string, cell: (write: Write) => unknown}[]} */
const COLUMNS = [
  { label: "Reported", cell: ({ at }) => html`<${Time} value=${at} />` },
  { label: "Job or run", cell: ({ run, job }) => run && html`<${RunLink} id=${run} name=${job} />` },
  { label: "Action", cell: ({ action }) => action && html`<${Text} value=${action} />` },
  { label: "Change", cell: (write) => html`<${Text} value=${describeChange(write)} />` },
  {
    label: "Version",
    cell: (write) => html`<${Text} mono value=${write.change?.version ?? version(write.version ?? "")} />`,
  },
];

/** @param {{resource: string}} props */
const Older = ({ resource }) => html`<p>
  Older writes are not listed.${" "}
  ${
    hasRole("auditor")
      ? html`<a href=${urls.activity({ resource, event: RECEIPT })}>Show all receipts</a>`
      : "An auditor finds them under Activity."
  }
</p>`;

/** @param {{resource: string}} props A name that the server has validated, so it needs no quoting in SQL. */
export function LatestWrites({ resource }) {
  const path = `/v1/resources/${encodeURIComponent(resource)}`;
  const query = useApi(path, { latest_writes: COUNT }, { intervalMs: INTERVAL_MS });

  /** @param {{latest_writes: {items: Write[], is_truncated: boolean}}} report */
  const content = ({ latest_writes: { items, is_truncated: isTruncated } }) => html`<div>
    ${items.length > 0 && html`<${Table} label="Latest writes" columns=${COLUMNS} rows=${items} />`}
    <div class="card-note stack tight">
      ${items.length === 0 && html`<p>No receipt of a write was found.</p>`}
      ${isTruncated && html`<${Older} resource=${resource} />`}
      <p>
        People's edits are only in the service's database. For a protected table,
        run <code>SELECT * FROM ringfence.edits_of('${resource}');</code> there.
      </p>
    </div>
  </div>`;

  return html`<${Section} flush title="Latest writes"><${Loaded} query=${query}>${content}<//><//>`;
}
