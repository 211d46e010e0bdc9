// Express 5 with Prisma 8. `scripts/setup prisma` installs it.
import express from "express";
import { execute, open, pg } from "../../../../tests/e2e/guard/prisma/stack/prisma.js";
import { serve } from "./_express.js";
import { connect } from "./_notes.js";

function storeOf(db) {
  const { Edit, Note } = db.orm.public;
  return {
    version: async (id) => (await Note.first({ id }))?.version,
    save: (id, version, text) => Note.upsert({ create: { id, version, text }, update: { version, text } }),
    append: (note) => Edit.create({ note }),
    execute: (text) => execute(db, text),
    transaction: (work) => db.transaction((tx) => work(storeOf(tx))),
  };
}

const service = await connect(pg);
const usual = open(service.pool);
serve(express(), service, (_write, req) => storeOf(service.guard.db(req, usual, open)));
