/**
 * The unprivileged user of etcd, and its files. That user cannot enter the state directory. etcd inherits descriptors
 * of its folders, and reaches them through /proc/self/fd. The parent of its data directory stays closed to it.
 */
import * as fs from 'node:fs'
import { basename, join } from 'node:path'
import { readIfExists, writeAtomic } from '../../files/file.ts'
import { hasCode } from '../../values/error.ts'
import { refuse } from '../error.ts'

/** The Debian package creates this user. */
const userName = 'midonet-etcd'
/** The ids without that user. Neither Debian nor systemd assigns this number. */
const fixedId = 65_527

/** The ids with which etcd runs. */
export interface Account {
  readonly uid: number
  readonly gid: number
}

/** Returns etcd's ids. @throws ApiError if they would be those of root or of another user */
export function findAccount(passwd = readIfExists('/etc/passwd') ?? ''): Account {
  const users = passwd.split('\n').map((line) => {
    const [name, , uid, gid] = line.split(':')
    return { name, uid: Number(uid), gid: Number(gid) }
  })
  const create = `useradd --system --user-group --shell /usr/sbin/nologin ${userName}`
  const own = users.find(({ name }) => name === userName)
  if (own !== undefined && !(own.uid > 0 && own.gid > 0))
    refuse(`the user ${userName} has the user or group id of root; delete it, and run ${create}`)
  if (own !== undefined) return { uid: own.uid, gid: own.gid }
  const other = users.find(({ uid, gid }) => uid === fixedId || gid === fixedId)
  if (other !== undefined)
    refuse(`etcd needs a user of its own, and ${other.name} has the id ${fixedId}; run ${create}`)
  return { uid: fixedId, gid: fixedId }
}

/** Gives a folder and its content to the user. It follows no link, because that user may have made one. */
export function handOver(path: string, account: Account): void {
  let fd: number
  try {
    fd = fs.openSync(path, fs.constants.O_NOFOLLOW | fs.constants.O_NONBLOCK)
  } catch (error) {
    // These are a link and a socket.
    if (hasCode(error, 'ELOOP', 'ENXIO')) return
    throw error
  }
  try {
    const stats = fs.fstatSync(fd)
    if (stats.uid !== account.uid || stats.gid !== account.gid)
      fs.fchownSync(fd, account.uid, account.gid)
    const opened = `/proc/self/fd/${fd}`
    if (stats.isDirectory())
      for (const name of fs.readdirSync(opened)) handOver(join(opened, name), account)
  } finally {
    fs.closeSync(fd)
  }
}

/** Keeps copies of some files in a folder that the user can read, but not change. */
export function shareFiles(paths: readonly string[], folder: string, { gid }: Account): void {
  if (fs.statSync(folder, { throwIfNoEntry: false })?.gid !== gid) {
    fs.mkdirSync(folder, { recursive: true, mode: 0o700 })
    fs.chmodSync(folder, 0o750)
    fs.chownSync(folder, 0, gid)
  }
  for (const path of paths) {
    const content = fs.readFileSync(path)
    const copy = join(folder, basename(path))
    if (fs.existsSync(copy) && fs.readFileSync(copy).equals(content)) continue
    // etcd reads the files for each connection, so they must be readable when they get their name.
    const next = `${copy}.next`
    writeAtomic(next, content, { mode: 0o600 })
    fs.chownSync(next, 0, gid)
    fs.chmodSync(next, 0o640)
    fs.renameSync(next, copy)
  }
}
