/** The Debian packages against Debian's own checks. */
import { execFileSync, spawnSync } from 'node:child_process'
import test from 'ava'
import { online } from '../../runner/isolation.ts'

for (const [builder, ...words] of [['openstack'], ['deb', process.arch]])
  test.serial(`lintian finds no error in the package of npm run ${builder}`, (t) => {
    t.timeout(15 * 60_000)
    const path = new URL(`../../../packaging/${builder}.js`, import.meta.url).pathname
    const built = execFileSync(...online([process.execPath, [path, ...words]]), {
      encoding: 'utf8',
    })
    const file = built.split('\n').find((line) => line.endsWith('.deb')) ?? ''
    const { status, stdout, stderr } = spawnSync('lintian', ['--fail-on', 'error', file], {
      encoding: 'utf8',
    })
    t.deepEqual(stdout.match(/^E: .*/gm), null)
    t.is(status, 0, stderr)
  })
