"""The TypeScript guard with Prisma. `scripts/setup prisma` installs it into `stack`."""
