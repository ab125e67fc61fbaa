// Uses the cluster client of node-redis: see the type library in libraries_test.go.

const readline = require('node:readline');
const { createCluster } = require('redis');

const rootNodes = process.argv.slice(2).map((port) => ({ url: `redis://127.0.0.1:${port}` }));

async function serve(client, [request, ...keys]) {
  const found = [];
  if (request === 'scan') {
    for (const master of client.getMasters()) {
      for await (const key of master.client.scanIterator({ MATCH: keys[0], COUNT: 100 })) {
        found.push(key);
      }
    }
    return found;
  }
  for (const key of keys) {
    found.push(request === 'get' ? await client.get(key) : (await client.set(key, key)) && key);
  }
  return found;
}

// Version 4 waits for a failed master forever, and reads the slots again only after MOVED. So it must not reconnect, and the application
// creates another client after an error.
async function connect() {
  const client = createCluster({ rootNodes, defaults: { socket: { reconnectStrategy: () => new Error('the connection has failed') } } });
  client.on('error', (error) => console.error(error.message));
  rootNodes.push(rootNodes.shift()); // it tries only the first one
  await client.connect();
  return client;
}

async function main() {
  let client;
  for await (const line of readline.createInterface({ input: process.stdin })) {
    try {
      client ??= await connect();
      console.log((await serve(client, line.split(' '))).join(' '));
    } catch (error) {
      console.log('error:', error.message);
      client?.disconnect().catch(() => {});
      client = undefined;
    }
  }
}

main();
