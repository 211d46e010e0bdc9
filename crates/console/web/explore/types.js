// The API bodies that these pages read. `/openapi.json` describes their fields.

/**
 * @typedef {object} AuditRecord
 * @property {number} seq
 * @property {string} hash
 * @property {string} at
 * @property {string} stage
 * @property {string} event
 * @property {string | null} principal
 * @property {string | null} run
 * @property {string | null} request_id
 * @property {string | null} method
 * @property {string | null} route
 * @property {string | null} resource
 * @property {string[]} [resources]
 * @property {string | null} action
 * @property {string | null} lease
 * @property {number | null} fence
 * @property {string | null} key_hash
 * @property {string | null} fingerprint
 * @property {string | null} from_state
 * @property {string | null} to_state
 * @property {string | null} error
 * @property {string | null} precondition
 * @property {string | null} provider_reference
 * @property {string | null} resulting_etag
 * @property {string | null} operation
 * @property {string | null} approval
 * @property {string | null} reason
 * @property {string | null} [job]
 * @property {{pool: string[]}} [lease_details]
 * @property {boolean} [isElsewhere] Set by a timeline for the end of a wait that was not recorded under its resource.
 * @property {WrittenResource[]} [changes]
 * @property {number} [change_count] Set if `changes` is incomplete.
 * @property {string[]} [change_scopes]
 * @property {ResourceChanges[]} [conflicts]
 *
 * @typedef {{columns?: string[], inserted?: string[], deleted?: string[]}} ChangedParts
 * @typedef {ChangedParts & {resource: string, kind: string, version?: string | null,
 *   is_incomplete?: boolean}} WrittenResource
 * @typedef {ChangedParts & {at?: string, actor?: string, run?: string}} Edit
 * @typedef {{resource: string, read_version?: string, current_version?: string, edits?: Edit[],
 *   is_incomplete?: boolean}} ResourceChanges
 * @typedef {{lease: string, run: string, fence: number, scope: string, mode: string, purpose: string | null,
 *   expires_in_ms: number}} Holder
 * @typedef {{lease: string, run: string, scope: string, mode: string, position: number}} Waiter
 * @typedef {{path: string, group: boolean, held: number, waiting: number, holders: Holder[],
 *   waiters: Waiter[]}} ScopeEntry
 * @typedef {{scope: string, mode: string, actions: string[]}} WriteSetEntry
 * @typedef {{id: string, run: string, state: string, reason: string | null, fence: number | null,
 *   end_fence: number | null, write_set: WriteSetEntry[], ttl_ms: number, waited_ms: number,
 *   expires_in_ms: number, granted_at: string | null, queue_position: number | null,
 *   purpose: string | null, pool?: WriteSetEntry[], pool_count?: number, skipped?: string[], chosen?: string,
 *   members?: string[]}} Lease
 * @typedef {{scope: string, mode: string, held_scope: string, held_mode: string, lease: string, state: string,
 *   run: string, fence: number | null, purpose: string | null, held_since: string,
 *   expires_in_ms: number}} Conflict
 * @typedef {{lease: Lease, blockers: Conflict[], roots?: Conflict[]}} QueueEntry
 * @typedef {{id: string, name: string, labels: Record<string, string>, allow: string[] | null, authority: string,
 *   state: string, created_by: string, created_at: string, expires_in_ms: number, reason: string | null}} Run
 * @typedef {{id: string, state: string, resource: string, action: string, created_at: string}} Operation
 */

/**
 * @template Item
 * @typedef {{items: Item[], next_cursor: string | null}} Page
 */

export {};
