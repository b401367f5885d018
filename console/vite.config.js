export default {
  base: './',
  logLevel: 'warn',
  build: { outDir: '../build/console', emptyOutDir: true, license: { fileName: 'licenses.md' } },
}
