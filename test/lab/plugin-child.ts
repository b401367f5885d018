/** Builds the managed plugin below the folder that it is given, and prints what was built. */
import { buildPlugin } from '../../packaging/build.ts'
import { nativeTarget } from '../../packaging/target.ts'

console.log(JSON.stringify(buildPlugin(nativeTarget(), process.argv[2])))
