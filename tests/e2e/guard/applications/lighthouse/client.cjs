// Calls one method of the application's own client, and prints its result.
const ApiClient = require("@lhci/utils/src/api-client.js");

const [project, method, argument] = JSON.parse(process.argv[3]);
const client = new ApiClient({ rootURL: `http://127.0.0.1:${process.argv[2]}` });
client.setAdminToken(project.adminToken);
client.setBuildToken(project.token);
client[method](argument).then((result) => console.log(JSON.stringify(result ?? null)));
