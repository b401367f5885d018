/** The rules for starting etcd that need no process: its revocation list, its user and its versions. */

import { execFileSync } from 'node:child_process'
import * as fs from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { newKey } from '../../cluster/credentials.ts'
import { findAccount } from '../../cluster/etcd/account.ts'
import { lookUpEtcd } from '../../cluster/etcd/binary.ts'
import { blamesData } from '../../cluster/etcd/corruption.ts'
import { readStoredCluster } from '../../cluster/etcd/database.ts'
import { describeExit } from '../../cluster/etcd/process.ts'
import { saveRevocationList } from '../../cluster/etcd/revocation.ts'
import { versionConflict } from '../../cluster/etcd/version.ts'
import { obstacleOf } from '../../packaging/etcd.ts'

function folder(t: ExecutionContext): string {
  const path = fs.mkdtempSync(join(tmpdir(), 'midonet-etcd-'))
  t.teardown(() => fs.rmSync(path, { recursive: true }))
  return path
}

test('the revocation list is in DER format, and changes only with its serial numbers', (t) => {
  const root = folder(t)
  const files = { revoked: join(root, 'revoked.crl'), key: join(root, 'host.key') }
  fs.writeFileSync(files.key, newKey())
  fs.writeFileSync(files.revoked, '-----BEGIN X509 CRL-----\n')
  const many = Array.from({ length: 10_000 }, (_, at) => `4${at.toString(16).padStart(31, '0')}`)
  for (const serials of [[], ['80'.padStart(32, '0'), 'f'.repeat(32)], many]) {
    saveRevocationList(files, serials)
    const words = ['crl', '-inform', 'DER', '-noout', '-text', '-in', files.revoked]
    const text = execFileSync('openssl', words, { encoding: 'utf8', maxBuffer: 2 ** 24 })
    t.regex(text, /Version 2/)
    const found = [...text.matchAll(/Serial Number: (\S+)/g)].map(([, serial = '']) => serial)
    t.deepEqual(
      found.map((serial) => serial.toLowerCase().padStart(32, '0')),
      serials,
    )
    const before = fs.readFileSync(files.revoked)
    saveRevocationList(files, serials.toReversed())
    t.true(fs.readFileSync(files.revoked).equals(before))
  }
})

test('etcd gets its own user, and never the ids of root or of another user', (t) => {
  const root = 'root:x:0:0::/root:/bin/sh\n'
  t.deepEqual(findAccount(root), { uid: 65_527, gid: 65_527 })
  t.deepEqual(findAccount(`${root}midonet-etcd:x:997:996::/:/bin/false\n`), { uid: 997, gid: 996 })
  for (const line of ['midonet-etcd:x:997:0::/:', 'midonet-etcd:x:::', 'ann:x:65527:100::/:'])
    t.throws(() => findAccount(root + line), { message: /useradd --system .* midonet-etcd$/ })
})

test('only the same and the next minor version may start on data', (t) => {
  const kindOf = (installed: string, version: string, learners: string[] = []) =>
    versionConflict(installed, { version, learners }, ['1', '2'])?.kind
  t.is(kindOf('3.5.16', '3.5.0', ['2']), undefined)
  t.is(kindOf('3.5.30', '3.4.0'), undefined)
  t.is(kindOf('3.6.5', '3.0.0'), undefined)
  t.is(kindOf('3.6.5', '3.5.0', ['3']), undefined)
  t.is(kindOf('3.6.5', '3.5.0', ['2']), 'learners')
  t.is(kindOf('3.6.5', '3.4.0'), 'skip')
  t.is(kindOf('3.4.23', '3.5.0'), 'downgrade')
})

test('a missing or damaged database has no version', (t) => {
  const data = folder(t)
  t.is(readStoredCluster(data), undefined)
  fs.mkdirSync(join(data, 'member/snap'), { recursive: true })
  // The meta pages are valid, and the root is a branch that points to itself.
  const loop = Buffer.alloc(3 * 4096)
  for (const [at, value] of [
    [16, 0xed0c_daed],
    [24, 4096],
    [32, 2],
    [8200, 0x1_0001],
    [8216, 2],
  ] as const)
    loop.writeUInt32LE(value, at)
  for (const content of ['', 'text'.repeat(4096), loop, loop.subarray(0, 5000)]) {
    fs.writeFileSync(join(data, 'member/snap/db'), content)
    t.is(readStoredCluster(data), undefined)
  }
})

test('a full disk or a port in use does not count as damaged data', (t) => {
  const log = '; see /var/lib/corrupt/etcd.log'
  t.true(blamesData(`discovery failed: walpb: crc mismatch${log}`))
  t.false(blamesData(`failed to open database: no space left on device${log}`))
  t.false(blamesData(`discovery failed: listen tcp: bind: address already in use${log}`))
})

test('the last warning of a killed etcd is not presented as the cause', (t) => {
  const warning = '{"level":"warn","msg":"apply request took too long"}\n'
  const fatal = '{"level":"fatal","msg":"discovery failed","error":"walpb: crc mismatch"}\n'
  t.regex(describeExit(warning), /^it may have been killed.*took too long/)
  t.false(blamesData(describeExit(warning)))
  t.is(describeExit(`${fatal}${warning}`), 'discovery failed: walpb: crc mismatch')
  t.is(describeExit(`${warning}panic: page 3\ngoroutine 1\n`), 'panic: page 3')
  t.is(describeExit(''), 'no message')
})

test('the packages bundle only a release of 3.5 that repairs the learners', (t) => {
  t.is(obstacleOf({ Version: '3.5.30-2', Depends: 'libc6 (>= 2.34)' }), undefined)
  t.is(
    obstacleOf({ Version: '3.5.30-2', Depends: 'libc6 (>= 2.38)' }),
    'has one that needs glibc 2.38',
  )
  t.is(obstacleOf({}), 'has none')
  for (const version of ['3.5.16-4', '3.6.30-1'])
    t.is(obstacleOf({ Version: version }), `has ${version}`)
})

test.serial('an etcd that is missing, broken or too old is named as such', async (t) => {
  const root = folder(t)
  const { PATH } = process.env
  t.teardown(() => Object.assign(process.env, { PATH }))
  process.env.PATH = root
  const lookUp = (script: string) => {
    fs.writeFileSync(join(root, 'etcd'), `#!/bin/sh\n${script}\n`, { mode: 0o755 })
    return lookUpEtcd()
  }
  t.regex((await lookUpEtcd()).obstacle ?? '', /^etcd is not installed; install/)
  t.regex((await lookUp('echo no libc >&2; exit 1')).obstacle ?? '', /does not run \(no libc\)/)
  t.regex((await lookUp('exit 7')).obstacle ?? '', /does not run \(it ended with 7\)/)
  t.regex((await lookUp('echo etcd Version: 3.3.25')).obstacle ?? '', /reports 3\.3\.25/)
  t.like(await lookUp('echo etcd Version: 3.5.300'), { program: { version: '3.5.300' } })
})
