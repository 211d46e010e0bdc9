// Express 5 with Prisma 7.
import express from "express";
import { serve } from "./_express.js";
import { connect } from "./_notes.js";
import { PrismaClient, PrismaPg, pg } from "./_prisma7.js";

function storeOf(db) {
  return {
    version: async (id) => (await db.note.findUnique({ where: { id } }))?.version,
    save: (id, version, text) =>
      db.note.upsert({ where: { id }, create: { id, version, text }, update: { version, text } }),
    append: (note) => db.edit.create({ data: { note } }),
    execute: (text) => db.$executeRawUnsafe(text),
    transaction: (work) => db.$transaction((tx) => work(storeOf(tx))),
  };
}

const service = await connect(pg);
const open = (pool) => new PrismaClient({ adapter: new PrismaPg(pool) });
const usual = open(service.pool);
serve(express(), service, (_write, req) => storeOf(service.guard.db(req, usual, open)));
