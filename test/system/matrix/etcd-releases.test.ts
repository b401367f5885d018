/**
 * etcd's releases: this machine's own, and those of Debian's packages, each under all tests of stores
 * on a real etcd. In the ordinary run the newest has the first of them.
 */
import { spawnSync } from 'node:child_process'
import test from 'ava'
import { etcdRoot } from '../../lab/etcd-root.ts'

const checkout = new URL('../../../../', import.meta.url).pathname

const onInstalled = ['store', 'fault', 'linear']
const onNewest = ['trouble', 'restore']

/** Each with the files that do not run on it by themselves. */
const releases = [
  { name: 'installed', rootOf: () => '', files: onNewest },
  {
    name: 'of Debian trixie',
    rootOf: () => etcdRoot('trixie'),
    files: [...onInstalled, ...onNewest],
  },
  { name: 'of Debian sid', rootOf: () => etcdRoot('sid'), files: onInstalled },
]

const newest = [{ name: 'of Debian sid', rootOf: () => etcdRoot('sid'), files: ['store'] }]
const isLong = process.env.MIDONET_LONG === '1'
for (const { name, rootOf, files } of isLong ? releases : newest)
  test.serial(`the etcd ${name} passes the tests of stores`, (t) => {
    t.timeout(30 * 60_000)
    const paths = files.map((one) => new URL(`../etcd-${one}.test.js`, import.meta.url).pathname)
    const ava = ['node_modules/ava/entrypoints/cli.mjs', '--serial', '--timeout=15m']
    const { status, stdout } = spawnSync(process.execPath, [...ava, ...paths], {
      cwd: checkout,
      env: { ...process.env, MIDONET_ETCD_ROOT: rootOf() },
      encoding: 'utf8',
    })
    t.is(status, 0, stdout.slice(-4000))
  })
