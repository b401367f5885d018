/** The search path of the programs that tests run. */

/** Removes the folders that npm prepends to PATH. One of AVA's dependencies has a command named `nft`. */
export function withoutPackageCommands(path = '/usr/sbin:/usr/bin:/sbin:/bin'): string {
  return path
    .split(':')
    .filter((folder) => !folder.endsWith('node_modules/.bin'))
    .join(':')
}
