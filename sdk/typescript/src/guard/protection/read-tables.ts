/**
 * Compares the statements of a direct read with the tables of its resource. A read that omits a join table would hide
 * a row that a person has added, and the next write would erase it.
 */
import { RequestTag } from "../route/request-tags.js";
import type { Engine } from "../write/engine.js";

/** The resources of several tables. */
export interface Family {
  pattern: string;
  /** The names by which a statement can read each table. */
  tables: Record<string, string[]>;
}

/** Returns whether a request has read every table of a resource so far. */
export type TableCheck = (resource: string) => boolean;

export function tableCheck(engine: Engine, families: Family[], request: object): TableCheck {
  return (shown) => {
    const tables = Object.entries(
      families.find(({ pattern }) => new RegExp(pattern).test(shown))?.tables ?? {},
    );
    const text = [...(RequestTag.find(request)?.statements ?? [])].join("\n");
    const unread = tables.filter(([, names]) => !hasAny(text, names)).map(([table]) => table);
    // With another driver or an SQL function, the guard sees no table, and only the declaration counts.
    if (unread.length === 0 || unread.length === tables.length) return true;

    engine.warnOnce(
      `a read is not direct, and resolves no conflict, because it does not query ${unread.sort().join(", ")}; ` +
        "show those rows too, or give them their own resources",
    );
    return false;
  };
}

function hasAny(text: string, names: string[]): boolean {
  const escaped = names.map((name) => name.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"));
  return new RegExp(`(?<![\\w$])(${escaped.join("|")})(?![\\w$])`, "i").test(text);
}
