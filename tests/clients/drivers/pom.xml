<?xml version="1.0" encoding="UTF-8"?>
<!-- An empty project. languages/java.py adds the dependency that the README names. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>example</groupId>
  <artifactId>project</artifactId>
  <version>1</version>
  <dependencies></dependencies>
</project>
