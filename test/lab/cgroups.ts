/** Cleanup of the control groups of jobs and containers. */
import { existsSync, readdirSync, rmdirSync } from 'node:fs'

/** Removes a group from all hierarchies. Returns false while a task is still exiting. */
export function removeCgroups(name: string): boolean {
  const roots = ['/sys/fs/cgroup', ...foldersIn('/sys/fs/cgroup')]
  return roots.map((root) => removeFolders(`${root}/${name}`)).every((removed) => removed)
}

function removeFolders(folder: string): boolean {
  for (const child of foldersIn(folder)) removeFolders(child)
  try {
    rmdirSync(folder)
    return true
  } catch {
    return !existsSync(folder)
  }
}

function foldersIn(folder: string): string[] {
  try {
    return readdirSync(folder, { withFileTypes: true })
      .filter((entry) => entry.isDirectory())
      .map((entry) => `${folder}/${entry.name}`)
  } catch {
    return []
  }
}
