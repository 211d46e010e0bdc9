/** The text of each migration by its file name, in order. build.js generates the module, so that bundles have it. */
export declare const SCRIPTS: Record<string, string>;
