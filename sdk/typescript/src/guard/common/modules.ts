/** Access to the classes of the libraries that the application has loaded. */

/** A bundle may have no module cache. */
export function loadedModules<Exports>(file: string): Exports[] {
  return Object.entries(require.cache ?? {})
    .filter(([path]) => path.replaceAll("\\", "/").endsWith(`/${file}`))
    .map(([, module]) => module?.exports as Exports);
}

/** Returns the object in a prototype chain that defines a method. */
export function ownerOf(object: object | null | undefined, method: string): object | undefined {
  if (!object) return undefined;
  return Object.hasOwn(object, method) ? object : ownerOf(Object.getPrototypeOf(object) as object, method);
}
