"""The TypeScript guard with Prisma 8 and 7. `scripts/setup prisma` installs both into `stack`."""
