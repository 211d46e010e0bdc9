let latest: Readonly<URL> | undefined;

/** Reuses the last result, because a job's write needs parts of its URL many times in a row. */
export function parseUrl(url: string): Readonly<URL> {
  if (latest?.href !== url) latest = new URL(url);
  return latest;
}
