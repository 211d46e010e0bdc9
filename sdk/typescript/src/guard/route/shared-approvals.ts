/** The warning for routes that an approval cannot tell apart, because it names only resource, action and command. */
import type { Report } from "../cluster/background.js";
import { routeId } from "../common/replays.js";
import type { PublishedRoute } from "./route.js";

const PARAMETER = /\{.*?\}/g;

interface Signature {
  id: string;
  subject: string;
  command: unknown;
}

export class SharedApprovals {
  readonly #signatures = new Map<PublishedRoute, Signature>();
  readonly #checked = new Set<PublishedRoute>();

  constructor(private readonly report: Report) {}

  add(route: PublishedRoute, { action, command }: { action: string; command?: unknown }): void {
    const { method, path, resource, command_headers: headers } = route;
    // Routes with different methods usually take different bodies.
    const subject = [
      method,
      resource.replace(PARAMETER, "{}"),
      action,
      path.match(PARAMETER)?.length,
      headers,
    ].join();
    this.#signatures.set(route, { id: routeId(method, path.replace(PARAMETER, ""), []), subject, command });
  }

  /** Call it when a request has an approval, so that a service that uses none gets no warning. */
  check(route: PublishedRoute): void {
    if (this.#checked.has(route)) return;
    this.#checked.add(route);
    const own = this.#signatures.get(route)!;
    for (const [other, { id, subject, command }] of this.#signatures) {
      if (id === own.id || subject !== own.subject || command !== own.command) continue;
      const problem = `an approval for ${route.method} ${route.path} also fits ${other.method} ${other.path}`;
      return this.report(`${problem}; give each route its own \`action\``, undefined);
    }
  }
}
