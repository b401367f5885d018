/** The labels of an image with two platforms, in the containerd image store. */
import { execFileSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { cpSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { writeFiles } from '../../../packaging/dpkg.ts'
import { nativeTarget } from '../../../packaging/target.ts'
import { proxyDns } from '../../lab/docker/policy.ts'
import { Engine, image } from '../../lab/engine.ts'

const native = nativeTarget().name
const foreign = 'riscv64'

/** Writes an OCI layout. Both platforms have the host's busybox, so both run. */
function writeImage(folder: string, labels: Readonly<Record<string, object>>): void {
  const put = (type: string, value: Buffer | object) => {
    const mediaType = `application/vnd.oci.image.${type}`
    const content = Buffer.isBuffer(value) ? value : Buffer.from(JSON.stringify(value))
    const hash = createHash('sha256').update(content).digest('hex')
    writeFiles(folder, { [`blobs/sha256/${hash}`]: content })
    return { mediaType, digest: `sha256:${hash}`, size: content.length }
  }
  const putDocument = (type: string, fields: object) =>
    put(type, { schemaVersion: 2, mediaType: `application/vnd.oci.image.${type}`, ...fields })
  cpSync('/bin/busybox', join(folder, 'busybox'))
  const layer = put(
    'layer.v1.tar',
    execFileSync('tar', ['-C', folder, '-c', 'busybox'], { maxBuffer: 2 ** 24 }),
  )
  const manifests = Object.entries(labels).map(([architecture, Labels]) => {
    const platform = { os: 'linux', architecture }
    const rootfs = { type: 'layers', diff_ids: [layer.digest] }
    const config = put('config.v1+json', { ...platform, rootfs, config: { Labels } })
    return { ...putDocument('manifest.v1+json', { config, layers: [layer] }), platform }
  })
  const annotations = { 'io.containerd.image.name': 'docker.io/library/two:latest' }
  const index = { ...putDocument('index.v1+json', { manifests }), annotations }
  writeFiles(folder, {
    'oci-layout': '{"imageLayoutVersion":"1.0.0"}',
    'index.json': JSON.stringify({ schemaVersion: 2, manifests: [index] }),
  })
}

test("a label that only another platform of the image has is not the user's", async (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'midonet-image-'))
  t.teardown(() => rmSync(folder, { recursive: true }))
  writeImage(folder, { [native]: {}, [foreign]: { 'org.midonet.egress': 'any' } })
  const engine = await Engine.start(['--feature', 'containerd-snapshotter=true'])
  t.teardown(() => engine.close())
  execFileSync('tar', ['-C', folder, '-cf', 'image.tar', 'blobs', 'index.json', 'oci-layout'], {
    cwd: folder,
  })
  await engine.mustDocker('load', '-i', join(folder, 'image.tar'))
  await engine.mustDocker(
    'network',
    'create',
    '-d',
    'midonet',
    '-o',
    'org.midonet.egress=none',
    'net',
  )
  const run = (architecture: string, ...options: string[]) =>
    engine.docker(
      ...['run', '--rm', '--pull=never', `--platform=linux/${architecture}`, '--network=net'],
      ...[...proxyDns, ...options, 'two', '/busybox', 'true'],
    )
  t.like(await run(native, '--label', 'org.midonet.egress=any'), { code: 0, stderr: '' })
  t.regex(
    (await run(foreign)).stderr,
    /egress comes from the image, and its entry "any" would allow more/,
  )
  t.like(await run(foreign, '--label', 'org.midonet.egress=internet'), { code: 0, stderr: '' })
  // An image without an index names its platform only in its settings.
  const single = ['--network=net', '--label=org.midonet.egress=any', ...proxyDns, image, 'true']
  t.like(await engine.docker('run', '--rm', ...single), { code: 0, stderr: '' })
})
