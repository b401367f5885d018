/** The agent's lines in a hosts file are added and removed without changing other lines. */

import { spawn } from 'node:child_process'
import {
  closeSync,
  mkdtempSync,
  openSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { holdFile } from '../../datapath/linux/file-lease.ts'
import {
  type DesiredEntries,
  type HostEntry,
  limits,
  updateFile,
  withEntries,
} from '../../driver/dns/hosts-file.ts'
import fc from '../fast-check.ts'
import { eventually } from '../wait.ts'

const docker = '127.0.0.1\tlocalhost\n10.3.0.2\t4f5e6a7b8c9d\n'
const web = { address: '10.3.0.3', names: ['web1', 'db'] }
const line = '10.3.0.3 web1 db # kept by midonet\n'

const wanted = (
  entries: readonly HostEntry[],
  rest: Partial<DesiredEntries> = {},
): DesiredEntries => ({
  entries,
  isTaken: () => false,
  keepsOthers: false,
  ...rest,
})

test('a remote container is listed under its names until it is removed', (t) => {
  const text = withEntries(docker, wanted([web]))
  t.is(text, docker + line)
  t.is(withEntries(text, wanted([web])), text)
  const moved = withEntries(text, wanted([{ ...web, address: '10.3.0.9' }]))
  t.is(moved, `${docker}10.3.0.9 web1 db # kept by midonet\n`)
  t.is(withEntries(moved, wanted([])), docker)
  t.is(withEntries(text, wanted([], { keepsOthers: true })), text, 'it is not known to be gone')
  t.is(withEntries(text, wanted([{ ...web, names: [] }])), text, 'its names are unknown')
})

test('names that the file or the local engine already has are skipped', (t) => {
  const text = `${docker}10.9.9.9\tweb1 # by --add-host\n`
  t.is(withEntries(text, wanted([web])), `${text}10.3.0.3 db # kept by midonet\n`)
  t.is(withEntries(text, wanted([web], { isTaken: (name) => name === 'db' })), text)
  const local = { address: '10.3.0.3', names: ['LocalHost'] }
  t.is(withEntries(docker, wanted([local])), docker)
})

test('an unterminated last line stays a separate line', (t) => {
  t.is(withEntries('10.9.9.9 a', wanted([web])), `10.9.9.9 a\n${line}`)
  t.is(withEntries('', wanted([web])), line)
})

test('a long list of names is split into several lines', (t) => {
  const names = Array.from({ length: 32 }, (_, index) => `${'n'.repeat(60)}${index}`)
  const lines = withEntries('', wanted([{ address: 'fd00::3', names }]))
    .trim()
    .split('\n')
  t.true(lines.length > 1 && lines.every(({ length }) => length < 512))
  t.deepEqual(
    lines.flatMap((line) => line.split(' # ')[0]?.split(' ').slice(1) ?? []),
    names,
  )
  t.true(limits.lineLength < 512)
})

/** Docker's operations on the file: it appends records and removes lines that end in a name. */
const byDocker = {
  add: (text: string, name: string) => `${text}10.1.0.7\t${name}\n`,
  delete: (text: string, name: string) =>
    text
      .split('\n')
      .filter((line) => line !== '' && (line.startsWith('#') || !line.endsWith(`\t${name}`)))
      .map((line) => `${line}\n`)
      .join(''),
  update: (text: string, name: string) =>
    text.replaceAll(new RegExp(`(\\S*)(\\t${name})(\\s|\\.)`, 'g'), '10.1.0.8$2$3'),
  build: (_: string, name: string) => `127.0.0.1\tlocalhost\n10.1.0.7\t${name}\n`,
  user: (text: string, name: string) => `${text}10.9.9.9 ${name} # \xe9\n`,
}

test('lines from other writers survive any order of writes', (t) => {
  const name = fc.constantFrom('a', 'b', 'web1')
  const foreignLines = fc.record({
    by: fc.constantFrom('add', 'delete', 'update', 'build', 'user'),
    name,
  }) as fc.Arbitrary<{ by: keyof typeof byDocker; name: string }>
  const entry = fc.record({
    address: fc.constantFrom('10.3.0.3', '10.3.0.4', 'fd00::3'),
    names: fc.array(name, { minLength: 1, maxLength: 3 }),
  })
  const agentLines = fc.record({
    entries: fc.array(entry, { maxLength: 3 }),
    keepsOthers: fc.boolean(),
  })
  fc.assert(
    fc.property(fc.array(fc.oneof(foreignLines, agentLines), { maxLength: 20 }), (steps) => {
      let [file, without] = [docker, docker]
      for (const step of steps) {
        if ('by' in step) {
          file = byDocker[step.by](file, step.name)
          without = byDocker[step.by](without, step.name)
        } else file = withEntries(file, wanted(step.entries, step))
        t.is(withEntries(file, wanted([])), without)
      }
    }),
  )
})

function fileOf(t: ExecutionContext, text: string): string {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-hosts-'))
  t.teardown(() => rmSync(dir, { recursive: true, force: true }))
  writeFileSync(join(dir, 'hosts'), text)
  return join(dir, 'hosts')
}

test('the file is updated in place, because the container has it mounted', (t) => {
  const path = fileOf(t, docker)
  const { ino } = statSync(path)
  for (const hold of [holdFile, () => false]) {
    t.true(updateFile(path, hold, (text) => withEntries(text, wanted([web]))))
    t.is(readFileSync(path, 'latin1'), docker + line)
    t.true(updateFile(path, hold, (text) => withEntries(text, wanted([]))))
    t.is(readFileSync(path, 'latin1'), docker)
  }
  t.is(statSync(path).ino, ino)
})

test('concurrent writes are not lost without a lock', (t) => {
  const path = fileOf(t, docker + line)
  let writes = 2
  const renew = (text: string) => {
    // Another process writes between the agent's read and write.
    if (writes-- > 0) writeFileSync(path, '10.1.0.7\tb\n', { flag: 'a' })
    return withEntries(text, wanted([]))
  }
  t.false(updateFile(path, () => false, renew))
  t.is(readFileSync(path, 'latin1'), `${docker}${line}${'10.1.0.7\tb\n'.repeat(2)}`)
})

test('opening a locked file blocks until the update is complete', async (t) => {
  const path = fileOf(t, 'before')
  const fd = openSync(path, 'r+')
  t.true(holdFile(fd), 'the file system of temporary files must support leases')
  const child = spawn('cat', [path], { stdio: ['ignore', 'pipe', 'ignore'] })
  let read = ''
  child.stdout.on('data', (bytes) => {
    read += bytes
  })
  const ended = new Promise((resolve) => child.once('close', resolve))
  // The kernel lists a process that waits for a lease as its breaker.
  await eventually(
    t,
    () => readFileSync('/proc/locks', 'utf8'),
    new RegExp(`BREAKER +READ +${child.pid} `),
  )
  t.is(read, '')
  writeFileSync(fd, 'after!')
  closeSync(fd)
  await ended
  t.is(read, 'after!')
})

test('a file that another process has truncated is left to it, unless it can be locked', (t) => {
  const path = fileOf(t, '')
  const addWeb = (text: string) => withEntries(text, wanted([web]))
  t.false(updateFile(path, () => false, addWeb))
  t.is(readFileSync(path, 'utf8'), '')
  t.true(updateFile(path, () => true, addWeb))
  t.is(readFileSync(path, 'utf8'), addWeb(''))
})
