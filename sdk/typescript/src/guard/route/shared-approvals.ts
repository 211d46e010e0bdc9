/** The routes that an approval could not tell apart by its resource and action. */
import { routeName } from "../common/replays.js";
import type { PublishedRoute } from "./route.js";

const PARAMETER = /\{.*?\}/g;

export class SharedApprovals {
  readonly #routes = new Map<string | undefined, PublishedRoute[]>();
  readonly #shared = new Set<PublishedRoute>();

  add(route: PublishedRoute): void {
    const earlier = this.#routes.get(route.action) ?? [];
    for (const other of earlier) {
      if (nameOf(other) !== nameOf(route) && overlap(other.resource, route.resource))
        this.#shared.add(route).add(other);
    }
    this.#routes.set(route.action, [...earlier, route]);
  }

  /** Returns whether another route can write this one's resource with its action. */
  has(route: PublishedRoute): boolean {
    return this.#shared.has(route);
  }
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
