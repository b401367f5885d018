/** The settings that no longer exist. The settings file belongs to the operator, so it is never rewritten. */

/** Returns whether a name in the settings file or the environment must be ignored, in any of its spellings. */
export function isRemovedSetting(name: string): boolean {
  return /^(midonet)?fastpath$/i.test(name.replaceAll(/[_\s-]/g, ''))
}
