/** The libraries that a start of the agent must not pay for. */
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import test from 'ava'

/** Returns the names of the packages that a module loads. */
async function packagesOf(path: string): Promise<ReadonlySet<string>> {
  const script = `
    const { Session } = require('node:inspector')
    const session = new Session()
    session.connect()
    session.on('Debugger.scriptParsed', ({ params }) => console.log(params.url))
    import('${new URL(path, import.meta.url)}').then(() => session.post('Debugger.enable'))`
  const { stdout } = await promisify(execFile)(process.execPath, ['-e', script])
  const names = stdout.matchAll(/node_modules\/((?:@[^/]+\/)?[^/]+)/g)
  return new Set([...names].map(([, name = '']) => name))
}

test('the agent of a single host loads no library for SSH, gRPC or archives', async (t) => {
  const loaded = await packagesOf('../../agent/start/run.js')
  t.true(loaded.has('dockerode'))
  for (const name of ['ssh2', '@grpc/grpc-js', 'protobufjs', 'tar-fs'])
    t.false(loaded.has(name), name)
})

test('the forwarding worker loads no schema', async (t) => {
  for (const path of ['forwarder/forwarder', 'simulator/compile/virtual-topology'])
    t.false((await packagesOf(`../../${path}.js`)).has('zod'), path)
  t.true((await packagesOf('../../topology/schema/host.js')).has('zod'))
})
