/**
 * A control group for each job, so that running jobs get equal shares of the processors. Without one, the kernel
 * gives each session a share: all jobs would have one together, and the shim of each container would have its own.
 */
import { accessSync, constants, existsSync, mkdirSync, writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { errorMessage, hasCode } from '../../values/error.ts'
import { removeCgroups } from '../lab/cgroups.ts'
import type { Command } from './isolation.ts'

const root = '/sys/fs/cgroup'
const isV2 = existsSync(`${root}/cgroup.controllers`)
const hierarchy = isV2 ? root : `${root}/cpu`
let count = 0
let hasWarned = false

/** Calls `run` with the command in a new group that has `shares` times the usual weight. Removes the group afterwards. */
export async function inCpuGroup<T>(
  command: Command,
  { jobName, shares }: { readonly jobName: string; readonly shares: number },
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
    await removeGroup(name, jobName)
  }
}

/** A killed process needs a moment to leave its group. One that still runs is reported, because it slows later jobs. */
async function removeGroup(name: string, jobName: string): Promise<void> {
  for (let tries = 0; tries < 50; tries++) {
    if (removeCgroups(name)) return
    await sleep(100)
  }
  console.error(
    `The job ${jobName} left processes running. End those in ${hierarchy}/${name}/cgroup.procs, and remove that folder.`,
  )
}

/** Unit tests also run without root and in containers, where the CPU controller is not available. */
function enableController(): boolean {
  try {
    accessSync(hierarchy, constants.W_OK)
    if (isV2) writeFileSync(`${root}/cgroup.subtree_control`, '+cpu')
    return true
  } catch (error) {
    if (!hasCode(error, 'EACCES', 'EBUSY', 'ENOENT', 'EPERM', 'EROFS')) throw error
    if (!hasWarned)
      console.error(
        `Jobs get no CPU control groups (${errorMessage(error)}), so a system test may time out beside a busy one. To avoid this, run as root outside a container.`,
      )
    hasWarned = true
    return false
  }
}
