/** Detection of objects that JSON would encode alike although they differ. It works across realms, as in Jest. */
import { isDeepStrictEqual, types } from "node:util";

/** A use of a private member, as written or as TypeScript, Babel and esbuild compile it. */
const PRIVATE_MEMBER = /[\w$)\]?]\.#[\p{ID_Start}$_]|\b_+(classPrivateField|private(Add|Get))/u;

/** Returns the name of a value's class, for messages. */
export function className(value: object): string {
  return (value.constructor as { name?: string } | undefined)?.name || "Object";
}

/** Returns the name of a built-in type, such as `Map`, or `Object` for any other. */
export function builtInType(value: unknown): string {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}

/** Returns whether an object inherits methods or accessors other than those of `Object`. */
export function hasMethods(value: object): boolean {
  return inheritedMembers(value).length > 0;
}

/** Returns whether an object has state beyond the enumerable properties that JSON records. */
export function isOpaque(value: object): boolean {
  if (Array.isArray(value) || types.isTypedArray(value)) return false;
  if (builtInType(value) !== "Object") return true;
  const classes = prototypes(value);
  const hidesData = (name: string | symbol) => {
    const member = Object.getOwnPropertyDescriptor(value, name)!;
    if (typeof member.value === "function") return false;
    // Libraries attach non-enumerable bookkeeping to plain objects, which is not part of their value.
    return member.enumerable ? typeof name === "symbol" : classes.length > 0;
  };
  if (classes.length === 0) return Object.getOwnPropertySymbols(value).some(hidesData);
  if (Reflect.ownKeys(value).some(hidesData)) return true;
  if (classes.some(hasPrivateState)) return true;
  if (Object.keys(value).length === 0) return hasMethods(value);
  return inheritedMembers(value).some(([name, member]) => member.get && !isDerived(value, name));
}

/** Lists the prototypes of an object, without the last, which is `Object.prototype`. */
function prototypes(value: object): object[] {
  const parent = Object.getPrototypeOf(value) as object | null;
  return parent && Object.getPrototypeOf(parent) ? [parent, ...prototypes(parent)] : [];
}

function inheritedMembers(value: object): [string, PropertyDescriptor][] {
  return prototypes(value)
    .flatMap((prototype) => Object.entries(Object.getOwnPropertyDescriptors(prototype)))
    .filter(([name]) => name !== "constructor");
}

function hasPrivateState(prototype: object): boolean {
  // After `Object.create(defaults)`, the prototype itself holds data.
  if (!Object.hasOwn(prototype, "constructor"))
    return Object.values(prototype).some((member) => typeof member !== "function");
  return PRIVATE_MEMBER.test(String(prototype.constructor));
}

/** Returns whether a getter gives the same value on a copy of the public fields, which a `WeakMap` does not. */
function isDerived(value: object, name: string): boolean {
  const copy = Object.create(
    Object.getPrototypeOf(value) as object,
    Object.getOwnPropertyDescriptors(value),
  ) as object;
  const [expected, actual] = [value, copy].map((each): unknown => {
    try {
      return Reflect.get(each, name);
    } catch {
      return undefined;
    }
  });
  return isDeepStrictEqual(expected, actual);
}
