/** Detection of the inputs that a route's `command` function never looks at. */

const MAX_DEPTH = 128;

/** A member, and the names that lead to it. */
export interface Member {
  path: string[];
  value: unknown;
}

/**
 * Watches the members of parsed data. The returned function stops watching, and lists those that were not read.
 * Accessors are used because the data keeps its identity, and `structuredClone` rejects a proxy.
 */
export function watchReads(root: unknown): () => Member[] {
  const unread = new Set<Member>();
  const seen = new Set<object>();
  const restores: (() => void)[] = [];

  function watch(object: unknown, path: string[]): void {
    if (!isData(object) || seen.has(object) || path.length >= MAX_DEPTH) return;
    seen.add(object);
    for (const [name, value] of Object.entries(object)) {
      const member = { path: [...path, name], value };
      watch(value, member.path);
      if (Array.isArray(object)) continue;
      let current: unknown = value;
      const get = () => (unread.delete(member), current);
      // A frozen object cannot be watched, so its members count as unread.
      unread.add(member);
      Reflect.defineProperty(object, name, { get, set: (next: unknown) => (current = next) });
      restores.push(() => {
        if (Object.getOwnPropertyDescriptor(object, name)?.get !== get) return;
        Reflect.defineProperty(object, name, { value: current, writable: true });
      });
    }
  }

  watch(root, []);
  return () => {
    for (const restore of restores) restore();
    return [...unread];
  };
}

/** Middleware can add instances of its own classes, which are not inputs. */
function isData(value: unknown): value is Record<string, unknown> {
  if (typeof value !== "object" || value === null) return false;
  const prototype = Object.getPrototypeOf(value) as object | null;
  return Array.isArray(value) || !prototype || !Object.getPrototypeOf(prototype);
}
