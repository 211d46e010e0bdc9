// The adapters. Each application reports an error that reaches it as `500 unhandled`.
import { once } from "node:events";
import { serve } from "@hono/node-server";
import express from "express";
import Fastify from "fastify";
import { Hono } from "hono";
import { guardRoutes as expressRoutes } from "ringfence/express";
import { guardRoutes as fastifyRoutes } from "ringfence/fastify";
import { guardRoutes as honoRoutes } from "ringfence/hono";

const unhandled = (error) => ({ error: "unhandled", detail: error.message });
const listening = (server) => once(server, "listening").then(() => server);

export const EXPRESS = {
  name: "Express",
  create: () => express(),
  guardRoutes: expressRoutes,
  listen(app) {
    app.use((error, _req, res, next) =>
      res.headersSent ? next(error) : res.status(500).json(unhandled(error)),
    );
    return listening(app.listen(0, "127.0.0.1"));
  },
};

export const FASTIFY = {
  name: "Fastify",
  create: () => Fastify(),
  guardRoutes: fastifyRoutes,
  async listen(app) {
    app.setErrorHandler((error, _request, reply) =>
      reply.code(error.statusCode ?? 500).send(unhandled(error)),
    );
    await app.listen({ port: 0, host: "127.0.0.1" });
    return app.server;
  },
};

export const HONO = {
  name: "Hono",
  create: () => new Hono(),
  guardRoutes: honoRoutes,
  listen(app) {
    app.onError((error, c) => c.json(unhandled(error), 500));
    return listening(
      serve({ fetch: app.fetch, port: 0, hostname: "127.0.0.1", overrideGlobalObjects: false }),
    );
  },
};

export const FRAMEWORKS = [EXPRESS, FASTIFY, HONO];
