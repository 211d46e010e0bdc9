// Starts the server on the given port.
const { createServer } = require("@lhci/server");

const storage = { storageMethod: "sql", sqlDialect: "postgres", sqlConnectionUrl: process.env.DATABASE_URL };
createServer({ host: "127.0.0.1", port: Number(process.argv[2]), storage }).then(() => console.log("listening"));
