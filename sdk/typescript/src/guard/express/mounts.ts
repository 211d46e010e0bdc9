/** The parameters of the paths at which an Express router is mounted. `req.params` omits them by default. */
import type { Request } from "express";

interface Match {
  path?: string;
  params?: Record<string, string | string[] | undefined>;
}

/** Express has no public way to reach these parameters, but its layers have this shape in versions 4 and 5. */
interface Layer extends Match {
  name?: string;
  route?: unknown;
  handle?: Router;
  match?(path: string): Match | boolean;
}

interface Router {
  stack?: Layer[];
  _router?: Router;
  router?: Router;
  parent?: Router;
  lazyrouter?: unknown;
}

type Parameter = [name: string, value: string];

/** Returns the parameters in `req.baseUrl` that `req.params` lacks. `prefix` is the declared mount path. */
export function hiddenParameters(req: Request, prefix: string): Parameter[] {
  const { baseUrl, params } = req;
  if (!baseUrl) return [];
  const apps: Router[] = [];
  for (let app = req.app as unknown as Router | undefined; app; app = app.parent) apps.unshift(app);
  // If the mounts cannot be traced, any part of the path may be a parameter.
  const found = trace(apps, baseUrl, req.route) ?? matchPrefix(prefix, baseUrl) ?? [["baseUrl", baseUrl]];
  const visible = new Map(Object.entries(params).map(([name, value]) => [name, [value].flat().join("/")]));
  return found.flatMap(([name, value], index): Parameter[] => {
    const isShadowed = visible.has(name) || found.slice(index + 1).some(([later]) => later === name);
    if (visible.get(name) === value && found.filter(([other]) => other === name).length === 1) return [];
    return [[isShadowed ? `${name}#${index}` : name, value]];
  });
}

/** Follows the mounts from `router` to the route. `apps` are the nested applications that remain on the way. */
function trace(
  [router, ...apps]: (Router | undefined)[],
  path: string,
  route: unknown,
): Parameter[] | undefined {
  // In Express 4, reading `router` throws.
  const layers = (router?.stack ?? (router?.lazyrouter ? router._router : router?.router)?.stack) || [];
  if (!path && layers.some((layer) => layer.route === route)) return [];
  for (const shared of layers) {
    const next = shared.name === "mounted_app" ? apps : [shared.handle, ...apps];
    if (shared.route || !(next[0]?.stack ?? next[0]?.lazyrouter ?? next[0]?.router)) continue;
    // Older versions store the result in the layer, and newer ones return it.
    const copy = Object.create(shared) as Layer;
    const result = copy.match?.(path || "/");
    if (!result) continue;
    const match = result === true ? copy : result;
    const inner = trace(next, path.slice(match.path?.replace(/\/$/, "").length), route);
    if (!inner) continue;
    const own = Object.entries(match.params ?? {}).filter(([, value]) => value !== undefined);
    return [...own.map(([name, value]): Parameter => [name, [value].flat().join("/")]), ...inner];
  }
  return undefined;
}

function matchPrefix(prefix: string, path: string): Parameter[] | undefined {
  const [expected, sent] = [prefix.replace(/\/$/, "").split("/"), path.split("/")];
  const fits = (segment: string, index: number) => segment.startsWith(":") || segment === sent[index];
  if (expected.length !== sent.length || !expected.every(fits)) return undefined;
  return expected.flatMap((segment, index): Parameter[] =>
    segment.startsWith(":") ? [[segment.slice(1), decodeURIComponent(sent[index]!)]] : [],
  );
}
