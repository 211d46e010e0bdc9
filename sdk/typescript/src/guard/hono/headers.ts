/** The reads of a Hono request's headers. */
import type { Context } from "hono";
import { watchMembers } from "../route/header-reads.js";

/** Reports the reads of these headers and of absent ones, until the result is called. */
export function watchHeaders({ req }: Context, names: string[], note: (name: string) => void): () => void {
  const { headers } = req.raw;
  const header = req.header.bind(req);
  const copies: (() => void)[] = [];
  const watched = (read: (name: string) => unknown) => (name: string) => {
    note(name.toLowerCase());
    return read(name);
  };

  Object.assign(headers, { get: watched(headers.get.bind(headers)), has: watched(headers.has.bind(headers)) });
  Object.assign(req, {
    header(name?: string) {
      if (name) return watched(header)(name);
      const copy = header();
      copies.push(watchMembers(copy, names, note));
      return copy;
    },
  });

  return () => {
    for (const method of ["get", "has"]) Reflect.deleteProperty(headers, method);
    Object.assign(req, { header });
    for (const stop of copies) stop();
  };
}
