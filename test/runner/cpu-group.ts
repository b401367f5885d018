/**
 * A control group for each job, so that running jobs get equal shares of the processors. Without one, the kernel
 * gives each session a share: all jobs would have one together, and the shim of each container would have its own.
 */
import { accessSync, constants, existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { removeCgroups } from '../lab/docker/engine-machine.ts'
import type { Command } from './isolation.ts'

const root = '/sys/fs/cgroup'
const isV2 = existsSync(`${root}/cgroup.controllers`)
const hierarchy = isV2 ? root : `${root}/cpu`
let count = 0

/** Calls `run` with the command in a new group that has `shares` times the usual weight. Removes the group afterwards. */
export async function inCpuGroup<T>(
  command: Command,
  shares: number,
  run: (command: Command) => Promise<T>,
): Promise<T> {
  if (!enableController()) return run(command)
  const name = `midonet-job-${process.pid}-${count++}`
  const folder = `${hierarchy}/${name}`
  mkdirSync(folder, { recursive: true })
  try {
    if (isV2) writeFileSync(`${folder}/cpu.weight`, String(100 * shares))
    else writeFileSync(`${folder}/cpu.shares`, String(1024 * shares))
    const join = 'echo $$ >"$0/cgroup.procs" && exec "$@"'
    return await run(['sh', ['-c', join, folder, ...command.flat()]])
  } finally {
    removeCgroups(name)
  }
}

/** Unit tests also run without root and in containers, where the CPU controller is not available. */
function enableController(): boolean {
  try {
    accessSync(hierarchy, constants.W_OK)
    if (isV2) writeFileSync(`${root}/cgroup.subtree_control`, '+cpu')
    return true
  } catch (error) {
    if (/^E(ACCES|BUSY|NOENT|PERM|ROFS)$/.test(String((error as NodeJS.ErrnoException).code)))
      return false
    throw error
  }
}
