/** The role of the guard's own statements. A handler may have set one that cannot even name the guard's functions. */
import { literal } from "./calls.js";

export const RESTORE_ROLE = "SELECT set_config('role', current_setting('ringfence_handler.role'), true)";

/** Returns a statement that sets a role. It selects the previous one, and saves it for {@link RESTORE_ROLE}. */
export function switchRole(role: string): string {
  return `SELECT set_config('ringfence_handler.role', current_setting('role'), true), set_config('role', ${literal(role)}, true)`;
}

/** Returns a statement that sets a role for the rest of the transaction. */
export function setRole(role: string): string {
  return role === "none" ? "SET LOCAL ROLE NONE" : `SET LOCAL ROLE "${role.replaceAll('"', '""')}"`;
}

/** Returns the statements that run `sql` under a role. */
export function asRole(role: string, sql: string): string[] {
  return [switchRole(role), sql, RESTORE_ROLE];
}
