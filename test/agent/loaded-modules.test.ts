/** The code that a start of the bundled agent must not pay for. */
import { execFile } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { promisify } from 'node:util'
import test from 'ava'

const bundle = new URL('../../bundle/', import.meta.url)

/** Returns the source files in a file of the bundle and in those that it imports statically. */
function sourcesOf(first: string): string {
  const files = new Set([first])
  const read = (name: string) => readFileSync(new URL(name, bundle), 'utf8')
  for (const name of files)
    for (const [, other = ''] of read(name).matchAll(/^import .*"\.\/(.*)";$/gm)) files.add(other)
  return [...files]
    .filter((name) => read(name).includes('sourceMappingURL'))
    .flatMap((name) => JSON.parse(read(`${name}.map`)).sources)
    .join('\n')
}

test('the agent of a single host loads no unused library or feature', (t) => {
  const loaded = sourcesOf('main-run.js')
  t.true(loaded.includes('node_modules/dockerode/lib/docker.js'))
  const libraries = ['ssh2', '@grpc', 'protobufjs', 'tar-stream', '@opentelemetry', '@peculiar']
  const features = [
    'bgp/speakers',
    'vtep/controller',
    'neutron/openstack',
    'api-proxy/proxy',
    'cluster/member',
  ]
  for (const name of libraries) t.false(loaded.includes(`node_modules/${name}/`), name)
  for (const name of features) t.false(loaded.includes(`${name}.ts`), name)
})

test('the forwarding worker and the commands load no schema', (t) => {
  t.true(sourcesOf('main-run.js').includes('node_modules/zod/'))
  for (const name of ['worker.js', 'cli-main.js', 'cni.js', 'netavark.js'])
    t.false(sourcesOf(name).includes('node_modules/zod/'), name)
})

test('the plugin of Podman loads SQLite only to read a container', (t) => {
  t.true(sourcesOf('netavark-database.js').includes('node_modules/sql.js/'))
  for (const name of ['netavark.js', 'cni.js', 'main-run.js'])
    t.false(sourcesOf(name).includes('node_modules/sql.js/'), name)
})

test('a stack trace of the bundle names the lines of the source', async (t) => {
  const script = `
    const { stackOf } = await import('${new URL('../../files/stack.js', import.meta.url)}')
    process.on('uncaughtException', (error) => console.log(stackOf(error)))
    Object.defineProperty(process, 'argv', { get() { throw new Error('planted') } })
    await import('${new URL('cli.js', bundle)}')`
  const { stdout } = await promisify(execFile)(process.execPath, [
    '--input-type=module',
    '-e',
    script,
  ])
  const source = readFileSync(new URL('../../../cli.ts', import.meta.url), 'utf8').split('\n')
  const line = source.findIndex((line) => line.includes('process.argv')) + 1
  t.regex(stdout, new RegExp(`at cli\\.ts:${line}:\\d+`))
})
