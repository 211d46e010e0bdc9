/** Follows the redirects of a read as `fetch` does, which itself would show only the last response. */
import { type Fetch, type FetchInput, isRequest, methodOf } from "./prepare.js";

export const REDIRECTS = [301, 302, 303, 307, 308];
const MAX_REDIRECTS = 20;
const CREDENTIALS = ["Authorization", "Proxy-Authorization", "Cookie", "Host"];
const BODY_HEADERS = ["Encoding", "Language", "Length", "Location", "Type"].map((name) => `Content-${name}`);

/** Returns the last response. `onResponse` gets each response with its URL, and whether it is the last. */
export async function fetchEachHop(
  fetch: Fetch,
  input: FetchInput,
  init: RequestInit,
  onResponse: (url: string, response: Response, isLast: boolean) => void,
): Promise<Response> {
  const request = isRequest(input) ? input : undefined;
  const follows = (init.redirect ?? request?.redirect ?? "follow") === "follow";
  // The first send uses the body up, and a 307 needs it again.
  const copy = follows && request?.body && init.body == null ? request.clone() : undefined;
  let url = isRequest(input) ? input.url : String(input);
  let next = follows ? { ...init, redirect: "manual" as const } : init;
  let response = await fetch(input, next);

  for (let redirects = 0; ; redirects++) {
    const location = follows && REDIRECTS.includes(response.status) && response.headers.get("Location");
    // A program's own `fetch` can accept a relative URL, or follow redirects regardless.
    if (response.redirected || !URL.canParse(url)) url = response.url || url;
    onResponse(url, response, !location);
    if (!location)
      return redirects > 0 ? Object.defineProperty(response, "redirected", { value: true }) : response;

    await response.body?.cancel();
    const target = new URL(location, url);
    if (redirects === MAX_REDIRECTS) throw failure("redirect count exceeded");
    if (!/^https?:$/.test(target.protocol)) throw failure("URL scheme must be a HTTP(S) scheme");

    const [headers, method] = [new Headers(next.headers), methodOf(input, next)];
    next = { ...next, method, headers, signal: next.signal ?? request?.signal };
    if (target.origin !== new URL(url).origin) for (const name of CREDENTIALS) headers.delete(name);
    if (response.status === 303 ? method !== "HEAD" : response.status < 303 && method === "POST") {
      next = { ...next, method: "GET", body: null };
      for (const name of BODY_HEADERS) headers.delete(name);
    } else if (copy && next.body === undefined) {
      next.body = await copy.arrayBuffer();
    } else if (Symbol.asyncIterator in Object(next.body)) {
      throw failure("a streamed body cannot follow a redirect");
    }

    url = target.href;
    response = await fetch(url, next);
  }
}

function failure(cause: string): TypeError {
  return new TypeError("fetch failed", { cause: new Error(cause) });
}
