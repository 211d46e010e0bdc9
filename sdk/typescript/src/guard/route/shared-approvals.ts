/** The routes that an approval could not tell apart by its resource and action. */
import { routeName } from "../common/replays.js";
import type { PublishedRoute } from "./route.js";

const PARAMETER = /\{.*?\}/g;

export class SharedApprovals {
  readonly #routes = new Map<string | undefined, PublishedRoute[]>();
  readonly #shared = new Set<PublishedRoute>();

  add(route: PublishedRoute): void {
    // An endpoint without a table of operations has any action.
    const actions = route.action === undefined ? [...this.#routes.keys()] : [route.action, undefined];
    for (const other of actions.flatMap((action) => this.#routes.get(action) ?? [])) {
      const mayOverlap = isEndpoint(route) || isEndpoint(other) || overlap(other.resource, route.resource);
      if (nameOf(other) !== nameOf(route) && mayOverlap) this.#shared.add(route).add(other);
    }
    this.#routes.set(route.action, [...(this.#routes.get(route.action) ?? []), route]);
  }

  /** Returns whether another route can write this one's resource with its action. */
  has(route: PublishedRoute | undefined): boolean {
    return route === undefined || this.#shared.has(route);
  }
}

/** Its requests name their resources. Its operations need no name of a route, because their commands differ. */
function isEndpoint({ operation, action }: PublishedRoute): boolean {
  return operation !== undefined || action === undefined;
}

function nameOf({ method, path }: PublishedRoute): string {
  return routeName(method, path.replace(PARAMETER, ""), []);
}

function overlap(one: string, another: string): boolean {
  const [ones, others] = [one.split("/"), another.split("/")];
  return (
    ones.length === others.length &&
    ones.every((own, index) => own === others[index] || `${own}${others[index]}`.includes("{"))
  );
}
