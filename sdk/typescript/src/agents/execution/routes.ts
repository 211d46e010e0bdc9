/**
 * The routes that have asked for a version, so that later writes send it at once. This module does no I/O.
 *
 * Two resources often have the same version, and a route can change. So a write names the resource that it
 * expects, and the guard responds with its usual 428 unless that is right.
 */
const MAX_ROUTES = 256;

/** Replaces each ID that is in both the URL and the resource with its index in the resource. */
function routeOf(target: string, resource: string): string {
  const [path, [family, ...ids]] = [target.split("/"), resource.split("/")];
  const generalize = (each: string) => (ids.includes(each) && path.includes(each) ? ids.indexOf(each) : each);
  return JSON.stringify([family, ids.map(generalize), path.map(generalize)]);
}

/** A target is a method and a URL without a query. */
export class VersionedRoutes {
  readonly #routes = new Set<string>();

  add(target: string, resource: string): void {
    this.#routes.add(routeOf(target, resource));
    for (const route of [...this.#routes].slice(0, -MAX_ROUTES)) this.#routes.delete(route);
  }

  remove(target: string, resource: string): void {
    this.#routes.delete(routeOf(target, resource));
  }

  expectedResource(target: string, resources: string[]): string | undefined {
    return resources.find((each) => this.#routes.has(routeOf(target, each)));
  }
}

export const routes = new VersionedRoutes();
