/** The labels that Compose and `docker stack` set, and what a version of Compose can read. */

/** An image can have any of these labels too. */
export const composeLabels = {
  project: 'com.docker.compose.project',
  service: 'com.docker.compose.service',
  network: 'com.docker.compose.network',
  hash: 'com.docker.compose.config-hash',
  image: 'com.docker.compose.image',
  oneOff: 'com.docker.compose.oneoff',
  slug: 'com.docker.compose.slug',
  hook: 'com.docker.compose.hook',
  version: 'com.docker.compose.version',
  directory: 'com.docker.compose.project.working_dir',
  files: 'com.docker.compose.project.config_files',
  envFiles: 'com.docker.compose.project.environment_file',
  stack: 'com.docker.stack.namespace',
} as const

/** Returns whether a version of Compose knows the YAML tag `!override`. Some recent builds have no number. */
export function knowsOverride(version: string): boolean {
  const number = /\d+\.\d+\.\d+/.exec(version)?.[0]
  return number === undefined || number.localeCompare('2.24.4', 'en', { numeric: true }) >= 0
}
